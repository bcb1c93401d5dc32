//! Follows the credentials in a file of settings. New ones replace the old once they have worked.
//!
//! Each set has a client of its own. A credential provider of `object_store` would not learn of a
//! refusal, nor the caller which set was refused.

use std::mem::{replace, take};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::sync::{Arc, Once};
use std::thread;
use std::time::Duration;

use anyhow::bail;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tracing::{info, warn};

use super::BucketError;
use super::settings::{ColdSettings, Credentials, Place, Server};

/// How often the file is read, and how long a refused call waits for it.
const PERIOD: Duration = Duration::from_secs(5);
const WAITING_CALLS_MAX: usize = 256;
/// A shorter value would be found in ordinary words.
const HIDDEN_BYTES_MIN: usize = 8;
const REASON_CHARS_MAX: usize = 500;

struct Client {
    credentials: Credentials,
    bucket: AmazonS3,
    warning: Once,
}

impl Client {
    fn new(builder: &AmazonS3Builder, credentials: Credentials) -> anyhow::Result<Arc<Self>> {
        // Without keys the builder would ask a cloud's metadata address.
        let mut builder = builder.clone().with_access_key_id(&credentials.access_key.0);
        builder = builder.with_secret_access_key(&credentials.secret_key.0);
        if let Some(token) = &credentials.session_token {
            builder = builder.with_token(&token.0);
        }
        Ok(Arc::new(Self { credentials, bucket: builder.build()?, warning: Once::new() }))
    }

    /// An error may quote a header or a listing, in which the server may echo the request.
    fn hide(&self, error: BucketError) -> BucketError {
        let Credentials { access_key, secret_key, session_token } = &self.credentials;
        let secrets = session_token.iter().chain([secret_key, access_key]);
        let long = secrets.filter(|secret| secret.0.len() >= HIDDEN_BYTES_MIN);
        error.reworded(|why| {
            let hidden = long.fold(why.to_owned(), |why, it| why.replace(&it.0, "(secret)"));
            hidden.chars().take(REASON_CHARS_MAX).collect()
        })
    }
}

struct Known {
    in_force: Arc<Client>,
    /// In force before. The new credentials may be allowed less, such as only to read.
    former: Arc<Client>,
    newest: Arc<Client>,
    /// After each reading of the file, one call tries the newest credentials first.
    is_trial_due: bool,
}

pub(super) struct Clients {
    known: Arc<Mutex<Known>>,
    /// Asks for the file to be read now. Its thread ends when this is dropped.
    reread: SyncSender<oneshot::Sender<()>>,
}

impl Clients {
    pub(super) fn new(builder: AmazonS3Builder, server: &Server) -> anyhow::Result<Self> {
        let newest = Client::new(&builder, server.credentials.clone())?;
        let (in_force, former) = (newest.clone(), newest.clone());
        let known = Known { in_force, former, newest, is_trial_due: false };
        let (reread, asked) = mpsc::sync_channel(WAITING_CALLS_MAX);
        let clients = Self { known: Arc::new(Mutex::new(known)), reread };
        let (known, server) = (clients.known.clone(), server.clone());
        // The file's disk may hang, so no other thread reads it.
        let thread = thread::Builder::new().name("credentials".into());
        thread.spawn(move || follow(&builder, server, &known, &asked))?;
        Ok(clients)
    }

    /// Repeats a refused request, which has had no effect, with the other credentials there are.
    pub(super) async fn call<T, F: Future<Output = Result<T, BucketError>>>(
        &self,
        request: impl Fn(AmazonS3) -> F,
    ) -> Result<T, BucketError> {
        let (first, second) = {
            let Known { in_force, former, newest, is_trial_due } = &mut *self.known.lock();
            if take(is_trial_due) && !Arc::ptr_eq(newest, in_force) {
                (newest.clone(), in_force.clone())
            } else {
                (in_force.clone(), former.clone())
            }
        };
        let refusal = match self.attempt(&first, request(first.bucket.clone())).await {
            Err(error @ BucketError::Refused(_)) => error,
            outcome => return outcome,
        };
        if !Arc::ptr_eq(&first, &second) {
            let outcome = self.attempt(&second, request(second.bucket.clone())).await;
            if !matches!(outcome, Err(BucketError::Refused(_))) {
                let warn = || warn!("the bucket's former credentials stay in use: {refusal}");
                first.warning.call_once(warn);
                return outcome;
            }
        }
        let (done, read) = oneshot::channel();
        drop(self.reread.try_send(done));
        let is_read = matches!(tokio::time::timeout(PERIOD, read).await, Ok(Ok(())));
        let newest = self.known.lock().newest.clone();
        if !Arc::ptr_eq(&first, &newest) {
            return self.attempt(&newest, request(newest.bucket.clone())).await;
        }
        if is_read {
            return Err(refusal);
        }
        Err(BucketError::Unavailable(format!("{refusal}; reading the file of settings hangs")))
    }

    async fn attempt<T>(
        &self,
        client: &Arc<Client>,
        request: impl Future<Output = Result<T, BucketError>>,
    ) -> Result<T, BucketError> {
        let outcome = request.await.map_err(|error| client.hide(error));
        let has_worked = matches!(outcome, Ok(_) | Err(BucketError::Lost(_)));
        let Known { in_force, former, newest, .. } = &mut *self.known.lock();
        if has_worked && Arc::ptr_eq(client, newest) && !Arc::ptr_eq(client, in_force) {
            *former = replace(in_force, client.clone());
            info!("the bucket has accepted the new credentials");
        }
        outcome
    }
}

fn follow(
    builder: &AmazonS3Builder,
    server: Server,
    known: &Mutex<Known>,
    asked: &Receiver<oneshot::Sender<()>>,
) {
    let (file, mut problem) = (server.file.clone(), None);
    let place = Place::S3(Box::new(server)).to_string();
    let read = |file| {
        let now = ColdSettings::read(file)?.place;
        let (true, Place::S3(server)) = (now.to_string() == place, now) else {
            bail!("it names another place now, which takes a restart");
        };
        if server.credentials != known.lock().newest.credentials {
            known.lock().newest = Client::new(builder, server.credentials)?;
        }
        known.lock().is_trial_due = true;
        Ok(())
    };
    while let first @ (Ok(_) | Err(RecvTimeoutError::Timeout)) = asked.recv_timeout(PERIOD) {
        let waiting = Vec::from_iter(first.into_iter().chain(asked.try_iter()));
        let now = file.as_deref().and_then(|file| {
            let error = read(file).err()?;
            Some(format!("cannot take new credentials from {}: {error:#}", file.display()))
        });
        if let Some(why) = now.as_ref().filter(|_| now != problem) {
            warn!("{why}. The former ones stay in use for {place}");
        }
        problem = now;
        for done in waiting {
            let _ = done.send(());
        }
    }
}
