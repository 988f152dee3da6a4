//! The handlers that the rows of the [`table`](crate::linux::kernel::table) name, and the decoding of their
//! arguments.

use super::listings::Dirent;
use super::priorities::Priority;
use super::signals::Receiver;
use super::sockets::SocketOperation;
use super::timers::TimerName;
use super::users::IdKind;
use super::{Action, Syscall};
use crate::errno::Errno;
use crate::linux::kernel::credentials::IdChange;
use crate::linux::kernel::table::{NUMBERS, number, with_rows};

pub(super) type Handler = fn(&mut Syscall<'_>) -> Result<Action, Errno>;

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

/// A type that a handler's parameter can have. As in the kernel, a narrow one takes the low bits.
trait Argument {
    fn decode(register: u64) -> Self;
}

impl Argument for u64 {
    fn decode(register: u64) -> Self {
        register
    }
}

impl Argument for u32 {
    fn decode(register: u64) -> Self {
        register as Self
    }
}

impl Argument for i32 {
    fn decode(register: u64) -> Self {
        register as Self
    }
}

impl Argument for u16 {
    fn decode(register: u64) -> Self {
        register as Self
    }
}

/// The id of a user or a group, where -1 stands for none.
impl Argument for Option<u32> {
    fn decode(register: u64) -> Self {
        Some(register as u32).filter(|&id| id != u32::MAX)
    }
}

macro_rules! decode {
    (_) => {};
    ($name:ident) => {
        let $name = Argument::decode($name);
    };
}

macro_rules! handler {
    (Handled($method:ident($($name:ident),*))) => {
        handler!(Handled(($($name),*) => $method($($name),*)))
    };
    (Handled(($($name:tt),*) => $method:ident($($value:expr),*))) => {
        Some(|syscall| {
            let [$($name,)* ..] = syscall.call.arguments();
            $(decode!($name);)*
            syscall.$method($($value),*).into()
        })
    };
    (Handled) => {
        compile_error!("a handled call needs a handler")
    };
    ($policy:ident) => {
        None
    };
}

macro_rules! handlers {
    ($(
        $name:ident $x86_64:tt $aarch64:tt $signature:literal
        $policy:ident $(($($handler:tt)*))? $($flag:ident)*;
    )*) => {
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
