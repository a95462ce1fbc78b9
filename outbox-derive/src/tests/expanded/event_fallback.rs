::core::compile_error! {
    "event name \"OrderPlaced\" can't contain 'O'; use lowercase kebab-case segments, e.g. \"orders.order-placed\""
}
::core::compile_error! {
    "a version must be an integer from 1 to 65535"
}
const _: () = {
    use ::outbox_core::__private as __o;
    #[automatically_derived]
    impl __o::OutboxEvent for OrderPlaced {
        const EVENT_TYPE: &'static str = "invalid.invalid";
        const EVENT_VERSION: u16 = 1;
        const ORDERING: __o::OrderingPolicy = __o::OrderingPolicy::None;
        fn decode(version: u16, _: &str) -> __o::Result<Self, __o::DecodeError> {
            __o::Err(
                __o::DecodeError::unsupported_version(
                    __o::EventName::new("invalid.invalid", 1),
                    version,
                ),
            )
        }
    }
    #[automatically_derived]
    impl __o::Appendable for OrderPlaced {}
    #[automatically_derived]
    impl __o::Unordered for OrderPlaced {}
};
