//! Error numbers, with the values of Linux.

/// The error number with which a call fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Errno(pub i32);

#[allow(missing_docs, reason = "errno(3) describes them")]
impl Errno {
    pub const PERM: Self = Self(1);
    pub const NOENT: Self = Self(2);
    pub const INTR: Self = Self(4);
    pub const IO: Self = Self(5);
    pub const BADF: Self = Self(9);
    pub const AGAIN: Self = Self(11);
    pub const ACCES: Self = Self(13);
    pub const FAULT: Self = Self(14);
    pub const EXIST: Self = Self(17);
    pub const NOTDIR: Self = Self(20);
    pub const ISDIR: Self = Self(21);
    pub const INVAL: Self = Self(22);
    pub const NFILE: Self = Self(23);
    pub const NOSPC: Self = Self(28);
    pub const PIPE: Self = Self(32);
    pub const DESTADDRREQ: Self = Self(89);
    pub const MSGSIZE: Self = Self(90);
    pub const OPNOTSUPP: Self = Self(95);
    pub const ADDRINUSE: Self = Self(98);
    pub const ADDRNOTAVAIL: Self = Self(99);
    pub const NETUNREACH: Self = Self(101);
    pub const CONNABORTED: Self = Self(103);
    pub const CONNRESET: Self = Self(104);
    pub const ISCONN: Self = Self(106);
    pub const NOTCONN: Self = Self(107);
    pub const TIMEDOUT: Self = Self(110);
    pub const CONNREFUSED: Self = Self(111);
    pub const ALREADY: Self = Self(114);
    pub const INPROGRESS: Self = Self(115);
}
