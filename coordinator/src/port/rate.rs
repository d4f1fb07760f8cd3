//! A rate limit (token bucket). The time is an argument, so that simulations can control it.

use std::time::Duration;
use tokio::time::Instant;

/// A maximum rate with bursts.
#[derive(Clone, Copy, Debug)]
pub struct Rate {
    /// Number of events at once.
    pub burst: u32,
    /// Number of events per second, at least one.
    pub a_second: u32,
}

/// The current state of a rate limit.
#[derive(Debug)]
pub(crate) struct Bucket {
    rate: Rate,
    /// When the bucket will be full again.
    full_at: Instant,
}

impl Bucket {
    /// A full bucket.
    pub(crate) fn new(rate: Rate, now: Instant) -> Self {
        Self { rate, full_at: now }
    }

    /// Takes a token and returns whether there was one.
    pub(crate) fn take(&mut self, now: Instant) -> bool {
        let each = Duration::from_secs(1) / self.rate.a_second.max(1);
        let full_at = self.full_at.max(now) + each;
        let enough = full_at - now <= each * self.rate.burst;
        if enough {
            self.full_at = full_at;
        }
        enough
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_is_let_through_and_then_as_many_as_the_time_allows() {
        let began = Instant::now();
        let mut bucket = Bucket::new(Rate { burst: 5, a_second: 10 }, began);
        let mut taken = |milliseconds| {
            let now = began + Duration::from_millis(milliseconds);
            std::iter::repeat_with(|| bucket.take(now)).take(20).filter(|taken| *taken).count()
        };
        assert_eq!([0, 99, 100, 300, 60_000].map(&mut taken), [5, 0, 1, 2, 5]);
    }
}
