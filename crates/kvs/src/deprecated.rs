//! The names that version 0.1 had for methods of this crate.

impl crate::chaos::recorder::Findings {
    ovid_agent::renamed_methods! { is_well = is_clean(self: &Self) -> bool; }
}
