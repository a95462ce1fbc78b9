const _: () = {
    use crate::outbox::__private as __o;
    #[automatically_derived]
    impl __o::OutboxEvent for OrderPlaced {
        const EVENT_TYPE: &'static str = "orders.order-placed";
        const EVENT_VERSION: u16 = 1;
        const ORDERING: __o::OrderingPolicy = __o::OrderingPolicy::Key;
        const KEY_FIELD: __o::Option<&'static str> = __o::Some("type");
        fn ordering_key(&self) -> __o::Option<__o::String> {
            __o::Some(__o::field_key("type", &self.r#type))
        }
        #[inline]
        fn decode(
            __version: u16,
            __payload: &str,
        ) -> __o::Result<Self, __o::DecodeError> {
            if __version == 1 {
                __read(__payload)
            } else {
                __o::Err(
                    __o::DecodeError::unsupported_version(
                        __o::EventName::new("orders.order-placed", 1u16),
                        __version,
                    ),
                )
            }
        }
    }
    #[automatically_derived]
    impl __o::Appendable for OrderPlaced {}
    #[inline]
    fn __read<E: __o::OutboxEvent>(payload: &str) -> __o::Result<E, __o::DecodeError> {
        __o::decode_json(payload)
    }
    __o::inventory::submit! {
        __o::EventDescriptor::new:: < OrderPlaced > (::core::module_path!(),
        ::core::file!(), ::core::line!())
    }
    #[allow(non_local_definitions, unused_macros)]
    #[doc(hidden)]
    #[macro_export]
    macro_rules! __outbox_event__orders__order_placed__v1 {
        () => {};
    }
};
