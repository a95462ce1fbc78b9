::core::compile_error! {
    "an event can't have generic parameters, because its name stands for one payload schema; derive `OutboxEvent` on a concrete type, for example a newtype"
}
const _: () = {
    use ::outbox_core::__private as __o;
    #[automatically_derived]
    impl<'a, T: Clone, const N: usize> __o::OutboxEvent for OrderPlaced<'a, T, N>
    where
        OrderPlaced<'a, T, N>: __o::Payload,
        T: Copy,
    {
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
    impl<'a, T: Clone, const N: usize> __o::Appendable for OrderPlaced<'a, T, N>
    where
        T: Copy,
    {}
    #[automatically_derived]
    impl<'a, T: Clone, const N: usize> __o::Unordered for OrderPlaced<'a, T, N>
    where
        T: Copy,
    {}
};
