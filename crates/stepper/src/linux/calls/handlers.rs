//! The handlers that the rows of the [`table`](crate::linux::table) name.

use super::{Action, Call};
use crate::errno::Errno;
use crate::linux::Stepper;
use crate::linux::table::{NUMBERS, number, with_rows};

pub(super) type Handler = fn(&mut Stepper, &Call) -> Result<Action, Errno>;

/// `None` unless the call's policy is `Handled`.
pub(super) fn of(number: i64) -> Option<Handler> {
    *HANDLERS.get(number as usize)?
}

/// A handler that cannot fail returns a plain action.
impl From<Action> for Result<Action, Errno> {
    fn from(action: Action) -> Self {
        Ok(action)
    }
}

macro_rules! handler {
    (Handled($method:ident)) => {
        Some(|stepper, call| stepper.$method(call).into())
    };
    (Handled) => {
        compile_error!("a handled call needs a handler")
    };
    ($policy:ident) => {
        None
    };
}

macro_rules! handlers {
    ($($name:ident $x86_64:tt $aarch64:tt $signature:literal $policy:ident $(($($handler:tt)*))? $($flag:ident)*;)*) => {
        &[$((number!($x86_64 $aarch64), handler!($policy $(($($handler)*))?))),*]
    };
}

static HANDLERS: [Option<Handler>; NUMBERS] = {
    let listed: &[(Option<usize>, Option<Handler>)] = with_rows!(handlers);
    let (mut handlers, mut index) = ([None; NUMBERS], 0);
    while index < listed.len() {
        if let (Some(number), handler) = listed[index] {
            handlers[number] = handler;
        }
        index += 1;
    }
    handlers
};
