//! Chooses the runs that the seeds do not make. The [`sweep`] tries each fault in each gap between two calls,
//! a plain suite gets tries of [`late_lines`], and a [`saved`] failure gets attempts that look for it again
//! after an edit. The last two find a hold's line among the [`project_files`].

pub(crate) mod late_lines;
mod project_files;
pub(crate) mod saved;
pub(crate) mod sweep;
