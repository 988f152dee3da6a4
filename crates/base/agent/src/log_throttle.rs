//! Rate-limits warnings that remote parties can trigger at will. Every occurrence is counted, but only a few
//! are logged, so that the log output cannot fill a disk.

/// Counts an occurrence, and returns whether to log it. The 1st, 2nd, 4th, 8th and so on are logged.
pub fn should_log(so_far: &mut u64) -> bool {
    *so_far += 1;
    so_far.is_power_of_two()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn occurrences_are_logged_at_powers_of_two() {
        let mut so_far = 0;
        let logged: Vec<u64> = (1..=20).filter(|_| should_log(&mut so_far)).collect();
        assert_eq!(logged, [1, 2, 4, 8, 16]);
        assert_eq!(so_far, 20);
    }
}
