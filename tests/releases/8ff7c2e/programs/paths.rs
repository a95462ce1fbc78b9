//! Imports the public names that are new in this release.

#![allow(deprecated, unused_imports)]

mod in_outbox_conformance {
    use outbox_conformance::errors;
}
mod in_outbox_conformance_errors {
    use outbox_conformance::errors::a_handler_has_its_own_last_error;
    use outbox_conformance::errors::a_row_that_is_uncertain_for_any_handler_is_left_out_of_a_plan;
    use outbox_conformance::errors::groups_equal_an_independent_count_and_their_searches;
}
mod in_outbox_core {
    use outbox_core::SetupWarning;
}
mod in_outbox_core_operate {
    use outbox_core::operate::BlockedSchedule;
    use outbox_core::operate::Repeats;
    use outbox_core::operate::parse_until;
}
mod in_outbox_mongodb {
    use outbox_mongodb::SetupWarning;
    use outbox_mongodb::otel;
}
mod in_outbox_seaorm {
    use outbox_seaorm::OutboxConnection;
}
mod in_outbox_seaorm_errors {
    use outbox_seaorm::errors::SetupWarning;
}
mod in_outbox_seaorm_prelude {
    use outbox_seaorm::prelude::OutboxConnection;
}
