//! Reads a process's CPU time from the kernel. This gives the cost of an operation regardless of other load on the
//! machine.

use std::{fs, time::Duration};

/// The unit of CPU time in `/proc`, which has always been a hundredth of a second.
const TICK: Duration = Duration::from_millis(10);

/// The CPU time used by all threads of a process; `None` if there is no `/proc` or no such process.
pub fn time_of(process: u32) -> Option<Duration> {
    let status = fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    ticks(&status).map(|ticks| TICK * ticks)
}

/// User plus system time: fields 14 and 15. Field 2 is a name in parentheses that may contain any character.
fn ticks(status: &str) -> Option<u32> {
    let after_name = &status[status.rfind(')')? + 1..];
    let mut fields = after_name.split_ascii_whitespace().skip(11);
    let (user, system): (u32, u32) = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
    Some(user + system)
}

#[cfg(test)]
mod tests {
    use super::{ticks, time_of};

    #[test]
    fn the_fields_are_found_behind_any_name() {
        let status = "7 (a) b (c)) S 1 2 3 4 5 6 7 8 9 10 250 50 0 0 20 0 3";
        assert_eq!(ticks(status), Some(300));
        assert_eq!(ticks("nonsense"), None);
    }

    #[test]
    fn this_process_has_a_time() {
        assert!(time_of(std::process::id()).is_some());
        assert!(time_of(u32::MAX).is_none());
    }
}
