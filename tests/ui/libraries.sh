#!/bin/sh
# Cargo calls this in place of rustdoc, for each package. It prints the arguments that name the dependencies of this one.
[ "$CARGO_PKG_NAME" != outbox-ui-tests ] || printf '%s\n' "$@"
