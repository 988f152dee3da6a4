//! Throttles warnings that others can cause at will. All occurrences are counted, but few are logged, so that they
//! cannot fill a disk.

/// Counts one more occurrence. Returns whether to log it: the 1st, 2nd, 4th, 8th, ...
pub fn should_log(so_far: &mut u64) -> bool {
    *so_far += 1;
    so_far.is_power_of_two()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_is_logged_and_then_ever_fewer() {
        let mut so_far = 0;
        let logged: Vec<u64> = (1..=20).filter(|_| should_log(&mut so_far)).collect();
        assert_eq!(logged, [1, 2, 4, 8, 16]);
        assert_eq!(so_far, 20);
    }
}
