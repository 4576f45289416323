//! The requests to the issuer. Nothing here reads or writes the cluster.

use std::collections::BTreeMap;

use bytes::Bytes;
use http::{Request, Response};
use instant_acme::{
    Account, AuthorizationStatus, CertificateIdentifier, ChallengeStatus, ChallengeType,
    Identifier, NewOrder, Order, OrderStatus,
};
use serde_json::Value;

use crate::acme::ledger::HOUR;
use crate::acme::source::Hosts;
use crate::acme::transport::{Error, Transport, describe, retry_after};

/// The pause between two requests for renewal information, unless the issuer names one.
const RENEWAL_INFO_PAUSE: i64 = 6 * HOUR;

/// Places an order. Returns its URL, and the answer for each `HOST/TOKEN`.
pub(crate) async fn place(
    account: &Account,
    hosts: &Hosts,
    replaces: Option<CertificateIdentifier<'static>>,
) -> Result<(String, BTreeMap<String, String>), Error> {
    let identifiers = Vec::from_iter(hosts.iter().cloned().map(Identifier::Dns));
    let mut renewal = None;
    if let Some(id) = replaces {
        // The issuer may not know the field, or may hold that certificate replaced already.
        match account
            .new_order(&NewOrder::new(&identifiers).replaces(id))
            .await
            .map_err(Error::from)
        {
            Err(Error::Refused(_)) => {}
            placed => renewal = Some(placed?),
        }
    }
    let mut order = match renewal {
        Some(order) => order,
        None => account.new_order(&NewOrder::new(&identifiers)).await?,
    };

    let mut challenges = BTreeMap::new();
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        if authorization.status != AuthorizationStatus::Pending {
            continue;
        }
        let host = authorization.identifier().to_string();
        let Some(challenge) = authorization.challenge(ChallengeType::Http01) else {
            return Err(Error::Refused(format!("the issuer does not offer HTTP-01 for {host}")));
        };
        let answer = challenge.key_authorization().as_str().to_owned();
        challenges.insert(format!("{host}/{}", challenge.token), answer);
    }
    Ok((order.url().to_owned(), challenges))
}

/// Where an order stands.
pub(crate) enum Progress {
    Waiting,
    /// All hosts are proved.
    Ready(Box<Order>),
    /// The chain in PEM.
    Issued(String),
}

/// Looks at an order, and asks the issuer to check the challenges that it has not checked yet.
pub(crate) async fn poll(account: &Account, url: &str) -> Result<Progress, Error> {
    let mut order = account.order(url.to_owned()).await?;
    match order.state().status {
        OrderStatus::Pending => request_validation(&mut order).await.map(|()| Progress::Waiting),
        OrderStatus::Ready => Ok(Progress::Ready(Box::new(order))),
        OrderStatus::Processing => Ok(Progress::Waiting),
        OrderStatus::Valid => {
            Ok(order.certificate().await?.map_or(Progress::Waiting, Progress::Issued))
        }
        OrderStatus::Invalid => Err(Error::Refused(why_invalid(&mut order).await?)),
    }
}

async fn request_validation(order: &mut Order) -> Result<(), Error> {
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        if authorization.status == AuthorizationStatus::Pending
            && let Some(mut challenge) = authorization.challenge(ChallengeType::Http01)
            && challenge.status == ChallengeStatus::Pending
        {
            challenge.set_ready().await?;
        }
    }
    Ok(())
}

/// The cause is mostly that of a challenge, and not in the order itself.
async fn why_invalid(order: &mut Order) -> Result<String, Error> {
    let own = order.state().error.as_ref().map(describe);
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let authorization = authorization?;
        if let Some(problem) = authorization.challenges.iter().find_map(|it| it.error.as_ref()) {
            let host = authorization.identifier();
            return Ok(format!("the issuer could not verify {host}: {}", describe(problem)));
        }
    }
    Ok(own.unwrap_or_else(|| "the issuer has marked the order invalid".to_owned()))
}

/// Asks for the certificate, for a private key in PEM.
pub(crate) async fn finalize(order: &mut Order, hosts: &Hosts, key: &str) -> Result<(), Error> {
    let request = || {
        let mut params = rcgen::CertificateParams::new(Vec::from_iter(hosts.iter().cloned()))?;
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.serialize_request(&rcgen::KeyPair::from_pem(key)?)
    };
    let request = request().map_err(|error| Error::Refused(error.to_string()))?;
    Ok(order.finalize_csr(request.der()).await?)
}

/// What the issuer says about the renewal of a certificate (RFC 9773). Times are seconds since 1970.
pub(crate) struct RenewalInfo {
    pub(crate) window: Option<(i64, i64)>,
    pub(crate) next_request: i64,
}

/// `instant-acme` has this request only with a feature that would add serde to the crate `time`.
pub(crate) async fn renewal_info(
    transport: &Transport,
    directory: &str,
    id: &CertificateIdentifier<'_>,
    now: i64,
) -> Result<RenewalInfo, Error> {
    let directory = get(transport, directory).await?;
    let Some(url) = directory.body()["renewalInfo"].as_str() else {
        return Ok(RenewalInfo { window: None, next_request: now + 24 * HOUR });
    };

    let answer = get(transport, &format!("{}/{id}", url.trim_end_matches('/'))).await?;
    let time = |field: &str| {
        Some(api::time::parse(answer.body()["suggestedWindow"][field].as_str()?)?.as_second())
    };
    let next_request = retry_after(answer.headers(), now).unwrap_or(now + RENEWAL_INFO_PAUSE);
    Ok(RenewalInfo {
        window: time("start").zip(time("end")),
        next_request: next_request.clamp(now + 60, now + 24 * HOUR),
    })
}

/// A body that is not JSON reads as `null`.
async fn get(transport: &Transport, url: &str) -> Result<Response<Value>, Error> {
    let request = Request::get(url).body(Bytes::new());
    let response = transport.send(request.map_err(instant_acme::Error::from)?).await?;
    Ok(response.map(|body| serde_json::from_slice(&body).unwrap_or_default()))
}
