const _: () = {
    use ::outbox_core::__private as __o;
    #[automatically_derived]
    impl __o::OutboxEvent for OrderPlaced {
        const EVENT_TYPE: &'static str = "orders.order-placed";
        const EVENT_VERSION: u16 = 3;
        const ORDERING: __o::OrderingPolicy = __o::OrderingPolicy::Aggregate;
        const ALIASES: &'static [&'static str] = &["orders.placed"];
        fn reader(version: u16) -> __o::Option<__o::PayloadReader> {
            if version == 3u16 {
                __o::PayloadReader::itself::<Self>()
            } else {
                (__CHAIN.reader)(version)
            }
        }
        #[inline]
        fn decode(
            __version: u16,
            __payload: &str,
        ) -> __o::Result<Self, __o::DecodeError> {
            if __version == 3 {
                __read(__payload)
            } else {
                (__CHAIN.decode)(__version, __payload)
            }
        }
    }
    #[inline]
    fn __read<E: __o::OutboxEvent>(payload: &str) -> __o::Result<E, __o::DecodeError> {
        __o::decode_json(payload)
    }
    __o::inventory::submit! {
        __o::EventDescriptor::new:: < OrderPlaced > (::core::module_path!(),
        ::core::file!(), ::core::line!())
    }
    const __CHAIN: __o::Chain<OrderPlaced> = __o::Chain::of::<old::OrderPlaced>();
    const _: () = {
        ::core::assert!(
            __CHAIN.is_same_event,
            "`upcast_from` of orders.order-placed.v3 is a different event; use an older version of the same event, or add the other event's name as `alias`"
        );
        ::core::assert!(
            __CHAIN.is_older,
            "`upcast_from` of orders.order-placed.v3 isn't an older version"
        );
    };
    const _: () = __o::sensitive::<Option<Sealed<String>>>();
    #[allow(non_local_definitions, unused_macros)]
    #[doc(hidden)]
    #[macro_export]
    macro_rules! __outbox_event__orders__order_placed__v3 {
        () => {};
    }
    #[allow(non_local_definitions, unused_macros)]
    #[doc(hidden)]
    #[macro_export]
    macro_rules! __outbox_event__orders__placed__v3 {
        () => {};
    }
};
