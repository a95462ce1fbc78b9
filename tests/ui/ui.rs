//! What does not compile, and what the compiler then says: `<macro>/<rule-broken>.rs` beside its `.stderr`.
//! What must compile is in `pass`, and `Cargo.toml` lists it: with one such case, trybuild would build all cases one by one.
//!
//! The messages belong to the compiler of `rust-toolchain.toml`. `TRYBUILD=overwrite` renews them; read them like
//! code: each shows the user's own word, says what to do, and says it once.

#[test]
fn ui() {
    let cases = trybuild::TestCases::new();
    for mistakes in ["event", "handler", "aggregate", "save"] {
        cases.compile_fail(format!("{mistakes}/*.rs"));
    }
}
