//! Asks the masters for the backups that a rewind needs, and follows the copies.
//!
//! This comes after all objects are written, so that no later version of a program starts on the
//! earlier files.

use anyhow::{Context as _, anyhow};
use api::kinds::PERSISTENT_VOLUME_CLAIM;
use api::volume_requests::{self, Action};
use user_client::Client;
use user_client::rewind::Request;

use crate::volume::request::{find, follow_all};
use crate::volume::restore::{ask_for_backup, has_failed};
use crate::{print, print_error};

/// Returns whether each of these claims has got its backup.
pub(super) async fn restore(client: &Client, rewind: &Request, claims: &[&str]) -> bool {
    let request = volume_requests::Request {
        action: Action::Restore,
        at: Some(rewind.at),
        location: rewind.from.clone(),
        ..volume_requests::Request::default()
    };

    // The masters restore the claims of a pod together, so all are asked for before any is followed.
    let mut asked = Vec::new();
    for name in claims {
        let ask = async {
            let claim =
                find(client, &PERSISTENT_VOLUME_CLAIM, name).await?.context("it is gone")?;
            ask_for_backup(client, &claim, request.clone()).await
        };
        match ask.await {
            Ok(claimed) => asked.push(claimed),
            Err(error) => print_error(&error.context(format!("claim {name}"))),
        }
    }

    let errors = follow_all(client, &asked).await;
    for error in &errors {
        print_error(&anyhow!("{error}"));
    }
    for one in &asked {
        if !errors.is_empty() && has_failed(client, one).await {
            let (name, namespace) = (&one.claim.name, &rewind.namespace);
            print::note(&format!(
                "The claim {name} has no files, so its pods wait. Rewind to another time, or give \
                 the files up with `{}`.",
                advice::command!("delete pvc/{} -n {}", name, namespace)
            ));
        }
    }
    errors.is_empty() && asked.len() == claims.len()
}
