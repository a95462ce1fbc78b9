async fn confirm(event: crate::OrderPlaced) -> crate::Result {
    drop(event);
    Ok(())
}
const _: () = {
    use ::facade::core::__private as __o;
    struct __Handler;
    impl __o::HandlerFn<crate::OrderPlaced, ()> for __Handler {
        fn call(
            &self,
            __event: crate::OrderPlaced,
            __call: &__o::Call,
        ) -> __o::Result<__o::HandlerFuture, __o::HandlerError> {
            let __future = async move {
                let __outcome = confirm(__event).await;
                __o::HandlerOutput::outcome(__outcome)
            };
            __o::Ok(::std::boxed::Box::pin(__future))
        }
    }
    __o::inventory::submit! {
        __o::HandlerDescriptor { id : "mail.confirm-order", module :
        ::core::module_path!(), file : ::core::file!(), line : ::core::line!(), install :
        | builder | __o::RouterBuilder::install_set:: < crate ::OrderPlaced, _, _ >
        (builder, "mail.confirm-order", __o::CodeLocation::new(::core::file!(),
        ::core::line!()), __Handler), }
    }
};
