//! A timer for deadlines that usually move before they expire.

use std::pin::Pin;
use tokio::time::{Instant, Sleep, sleep_until};

/// A timer that avoids most resets.
///
/// Setting a timer takes a lock and sometimes a system call. So a timer that is set too early is
/// left alone: it wakes up early, notices that, and is only then reset.
#[derive(Default)]
pub struct Alarm(Option<Pin<Box<Sleep>>>);

impl Alarm {
    /// Waits until this moment, or forever if there is none. Cancel-safe.
    pub async fn until(&mut self, due: Option<Instant>) {
        let Some(due) = due else { return std::future::pending().await };
        let sleep = self.0.get_or_insert_with(|| Box::pin(sleep_until(due)));
        loop {
            if sleep.is_elapsed() || sleep.deadline() > due {
                sleep.as_mut().reset(due);
            }
            sleep.as_mut().await;
            if Instant::now() >= due {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use tokio::time::timeout;

    const SHORT: Duration = Duration::from_millis(20);

    /// Longer than any test runs.
    const HOUR: Duration = Duration::from_secs(3_600);

    #[tokio::test]
    async fn alarm_expires_when_due_and_not_before() {
        let mut alarm = Alarm::default();
        for _ in 0..2 {
            let due = Instant::now() + SHORT;
            alarm.until(Some(due)).await;
            assert!(Instant::now() >= due);
        }
        alarm.until(Some(Instant::now())).await;
    }

    #[tokio::test]
    async fn alarm_follows_changed_deadline() {
        let mut alarm = Alarm::default();
        assert!(timeout(SHORT, alarm.until(Some(Instant::now() + HOUR))).await.is_err());
        let earlier = alarm.until(Some(Instant::now() + SHORT));
        timeout(HOUR / 60, earlier).await.expect("it was set for an earlier moment");

        let now = Instant::now();
        tokio::select! {
            biased;
            () = alarm.until(Some(now + SHORT)) => {}
            () = std::future::ready(()) => {}
        }
        alarm.until(Some(now + 3 * SHORT)).await;
        assert!(now.elapsed() >= 3 * SHORT, "it was set for a later moment");
    }

    #[tokio::test]
    async fn alarm_without_deadline_never_expires() {
        assert!(timeout(SHORT, Alarm::default().until(None)).await.is_err());
    }
}
