//! Deprecated aliases for the method names of version 0.1.

use std::path::Path;

use crate::{LogStore, Opened, StoreError};

impl LogStore {
    ovid_agent::renamed_methods! {
        open_with_former = open_importing_old_log(path: &Path, former: &Path) -> Result<Opened, StoreError>;
    }
}
