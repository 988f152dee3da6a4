//! Deprecated aliases for the method names of version 0.1.

impl crate::chaos::recorder::Findings {
    ovid_agent::renamed_methods! { is_well = is_clean(self: &Self) -> bool; }
}
