outbox_tests::conformance::each_case!(outbox_tests::for_each_store);
