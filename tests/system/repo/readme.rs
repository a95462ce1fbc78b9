#[test]
fn the_readmes_show_the_hello_example() {
    // Without the module documentation.
    let (_, code) = include_str!("../../../examples/hello.rs").split_once("\n\n").unwrap();
    for readme in [include_str!("../../../README.md"), include_str!("../../../outbox-seaorm/README.md")] {
        assert!(readme.contains(code), "copy examples/hello.rs into README.md and outbox-seaorm/README.md");
    }
    let first_page = include_str!("../../../outbox-seaorm/src/lib.rs").replace("//! ", "").replace("//!", "");
    assert!(first_page.contains(code), "copy examples/hello.rs into outbox-seaorm/src/lib.rs");
    let definitions = &code[code.find("mod order").unwrap()..code.find("#[handler").unwrap()];
    assert!(include_str!("../../../examples/quickstart.rs").contains(definitions));
}
