//! Log events whose targets lie below `quorate_server`, where operators' filters expect them.

macro_rules! event {
    ($level:ident, $($arguments:tt)+) => {
        tracing::event!(
            target: concat!("quorate_server::", module_path!()),
            tracing::Level::$level,
            $($arguments)+
        )
    };
}

pub(crate) use event;
