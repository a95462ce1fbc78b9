//! Imports the public names that are new in this release.

#![allow(deprecated, unused_imports)]

mod in_outbox_conformance {
    use outbox_conformance::due;
}
mod in_outbox_conformance_due {
    use outbox_conformance::due::the_check_reports_each_row_that_a_poll_finds;
}
mod in_outbox_seaorm_testing {
    use outbox_seaorm::testing::WriteWatch;
    use outbox_seaorm::testing::watch_writes;
}
