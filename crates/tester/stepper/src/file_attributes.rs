//! The attributes of a file in a container's image.

/// What an image says about a file, and an unpacked copy cannot keep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FileAttributes {
    /// The permissions, with the set-id and sticky bits.
    pub mode: u32,
    /// The owner.
    pub user: u32,
    /// The owning group.
    pub group: u32,
    /// Since 1970.
    pub modified_seconds: i64,
    /// How many further names it has in the image.
    pub other_links: u64,
}

impl FileAttributes {
    /// Attributes with these fields, of a file with one name.
    pub fn new(mode: u32, user: u32, group: u32, modified_seconds: i64) -> Self {
        Self { mode, user, group, modified_seconds, other_links: 0 }
    }
}
