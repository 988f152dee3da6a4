//! Deprecated aliases for the methods that were renamed after version 0.1.

use std::sync::atomic::AtomicBool;
use std::time::Duration;

use anyhow::Result;
use ovid_agent::renamed_methods;

use crate::chaos::Progress;
use crate::chaos::faults::{FaultKind, FaultSchedule};
use crate::chaos::network::Network;
use crate::chaos::servers::Servers;

impl Network {
    renamed_methods! {
        lay = create(servers: usize) -> Result<Self>;
        pull = cut(self: &Self, server: usize) -> Result<()>;
        plug = connect(self: &Self, server: usize) -> Result<()>;
    }
}

impl Servers {
    renamed_methods! {
        attack = inject_faults(
            self: &mut Self, faults: &mut FaultSchedule, duration: Duration, ending: &AtomicBool,
            progress: &Progress<'_>
        ) -> Result<Vec<(FaultKind, u64)>>;
    }
}
