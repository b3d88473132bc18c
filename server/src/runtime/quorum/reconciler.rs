//! The tasks of a replica's [`Reconciler`]: one answers inquiries, and one reviews the voters.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use quorate_proto::ErrorCode;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::MemberRuntime;
use super::election::inquiry::{EXCHANGE_TIMEOUT, Inquirer, Inquiry};
use crate::replica::{List, Reconciler, Review};
use crate::runtime::stop_on_panic;

const REVIEW_INTERVAL: Duration = Duration::from_millis(500);
/// How long the reconciler waits for a write. The next review shows whether it has taken effect.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a deploy must wait for the replica, according to the last review.
type Blocker = Option<String>;

impl MemberRuntime {
    /// Starts the tasks, which end with the member.
    pub(crate) fn start_reconciler(
        self: &Arc<Self>,
        reconciler: Reconciler,
    ) -> watch::Receiver<Blocker> {
        let (inquirer, inquiries) = self.election.open_inquiries(reconciler.address.clone());
        let (blocker, reviews) = watch::channel(Some("its member is starting".to_owned()));
        let answers = Arc::clone(self).answer_all(reconciler.clone(), inquiries);
        let review = Arc::clone(self).keep_reviewing(reconciler, inquirer, blocker);
        let service = || Arc::clone(&self.service);
        let mut tasks = self.tasks.lock();
        tasks.spawn_on(stop_on_panic(service(), answers), &self.runtime);
        tasks.spawn_on(stop_on_panic(service(), review), &self.runtime);
        reviews
    }

    async fn answer_all(
        self: Arc<Self>,
        reconciler: Reconciler,
        mut inquiries: mpsc::Receiver<Inquiry>,
    ) {
        let mut answers = JoinSet::new();
        while let Some(inquiry) = inquiries.recv().await {
            // The asker reports a failure.
            while answers.try_join_next().is_some() {}
            let answer = Arc::clone(&self).answer(reconciler.clone(), inquiry);
            answers.spawn(timeout(EXCHANGE_TIMEOUT, answer));
        }
    }

    async fn answer(
        self: Arc<Self>,
        reconciler: Reconciler,
        mut inquiry: Inquiry,
    ) -> io::Result<()> {
        let asker = inquiry.asker().await?;
        if let Some(write) = Reconciler::admission(&self.service, &self.member, &asker) {
            let _ = timeout(WRITE_TIMEOUT, write.submit(&self.service)).await;
        }
        let status = reconciler.status(&self.service, &self.member, &asker);
        inquiry.answer(&status).await
    }

    async fn keep_reviewing(
        self: Arc<Self>,
        reconciler: Reconciler,
        inquirer: Inquirer,
        blocker: watch::Sender<Blocker>,
    ) {
        let mut mode = self.service.status.subscribe_mode();
        let mut logged = None;
        loop {
            let replies = inquirer.ask_all(reconciler.consulted(&self.member)).await;
            if let Some((id, address)) = Reconciler::unknown_member(&self.member, &replies) {
                self.election.contact(id, address.election_address());
            }
            let outcome = match reconciler.review(&self.service, &self.member, replies) {
                Review::Settled => Ok(Vec::new()),
                Review::Pending(obstacles) => Ok(obstacles),
                Review::Blocked(reason) => Err(reason),
                Review::Change(write) => {
                    match timeout(WRITE_TIMEOUT, write.submit(&self.service)).await {
                        Ok(Some(ErrorCode::OK)) => continue,
                        Ok(Some(code)) => {
                            Err(format!("the leader has rejected the new voters: {code}"))
                        }
                        Ok(None) | Err(_) => {
                            Err("the leader has not confirmed the new voters".to_owned())
                        }
                    }
                }
            };
            if let Ok(obstacles) = &outcome
                && logged.as_ref() != Some(obstacles)
            {
                self.log_review(&reconciler.list, obstacles);
                logged = Some(obstacles.clone());
            }
            blocker.send_replace(outcome.err());
            tokio::select! {
                () = sleep(REVIEW_INTERVAL) => {}
                _ = mode.changed() => {}
            }
        }
    }

    fn log_review(&self, list: &List, obstacles: &[String]) {
        if obstacles.is_empty() {
            return tracing::info!("the voters are the listed replicas: {list}");
        }
        tracing::warn!(
            "this replica has the list {list}, but the voters are {}, because {}. Correct that \
             unless a deploy is in progress",
            List::of_voters(&self.membership().members),
            obstacles.join(", and ")
        );
    }
}
