//! This library is empty. Cargo tells rustdoc where its dependencies are, and `libraries.sh` passes that on to the test.
