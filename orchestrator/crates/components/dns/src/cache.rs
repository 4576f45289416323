//! The responses of one upstream server, each kept for its TTL. Time is an input.

use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};

use hickory_resolver::proto::op::ResponseCode;
use hickory_resolver::proto::rr::{Name, RecordType};

use super::forward::UpstreamResponse;

/// The number of cached responses, and their longest TTL in seconds.
const ENTRIES_MAX: usize = 10_000;
const TTL_MAX: u32 = 30;

pub(super) type Question = (Name, RecordType);

/// A bounded cache. No TTL is long, so the oldest entry is the one to evict.
#[derive(Default)]
pub(super) struct Cache {
    entries: HashMap<Question, Entry>,
    /// What was stored when, oldest first.
    order: VecDeque<(Instant, Question)>,
}

struct Entry {
    response: UpstreamResponse,
    stored: Instant,
    expires: Instant,
}

impl Cache {
    /// The response to a question, with the TTLs that are left.
    pub(super) fn get(&self, question: &Question, now: Instant) -> Option<UpstreamResponse> {
        let entry = self.entries.get(question).filter(|entry| now < entry.expires)?;
        let age = u32::try_from(now.duration_since(entry.stored).as_secs()).unwrap_or(u32::MAX);
        let mut response = entry.response.clone();
        for record in response.answers.iter_mut().chain(&mut response.authority) {
            record.ttl = record.ttl.saturating_sub(age);
        }
        Some(response)
    }

    /// Shortens the TTLs of a response to [`TTL_MAX`], and keeps it unless it is a failure, or a
    /// denial without a TTL (RFC 2308).
    pub(super) fn put(
        &mut self,
        question: Question,
        response: &mut UpstreamResponse,
        now: Instant,
    ) {
        let records = response.answers.iter_mut().chain(&mut response.authority);
        let ttls = records.map(|record| {
            record.ttl = record.ttl.min(TTL_MAX);
            record.ttl
        });
        let Some(ttl) = ttls.min().filter(|ttl| *ttl > 0) else { return };
        if !matches!(response.code, ResponseCode::NoError | ResponseCode::NXDomain) {
            return;
        }
        self.make_room(now);
        let expires = now + Duration::from_secs(ttl.into());
        self.order.push_back((now, question.clone()));
        self.entries.insert(question, Entry { response: response.clone(), stored: now, expires });
    }

    /// The responses that are still valid.
    pub(super) fn responses(&self, now: Instant) -> impl Iterator<Item = &UpstreamResponse> {
        self.entries.values().filter(move |entry| now < entry.expires).map(|entry| &entry.response)
    }

    fn make_room(&mut self, now: Instant) {
        while let Some((stored, question)) = self.order.front()
            && (self.order.len() >= ENTRIES_MAX
                || now.duration_since(*stored).as_secs() >= TTL_MAX.into())
        {
            // The question may have been asked again since.
            if self.entries.get(question).is_some_and(|entry| entry.stored == *stored) {
                self.entries.remove(question);
            }
            self.order.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use hickory_resolver::proto::rr::{RData, Record, rdata};

    use super::*;

    fn question(name: &str) -> Question {
        (Name::from_ascii(name).unwrap(), RecordType::A)
    }

    fn answer(ttl: u32) -> UpstreamResponse {
        let record = Record::from_rdata(Name::root(), ttl, RData::A(rdata::A::new(192, 0, 2, 1)));
        UpstreamResponse { answers: vec![record], ..UpstreamResponse::default() }
    }

    #[test]
    fn a_response_ages_and_expires() {
        let (mut cache, start) = (Cache::default(), Instant::now());
        cache.put(question("long."), &mut answer(3600), start);
        cache.put(question("short."), &mut answer(5), start);
        cache.put(question("denied."), &mut UpstreamResponse::default(), start);
        let ttl = |name, seconds| {
            let response = cache.get(&question(name), start + Duration::from_secs(seconds));
            response.map(|response| response.answers[0].ttl)
        };
        assert_eq!([ttl("LONG.", 4), ttl("short.", 4)], [Some(26), Some(1)]);
        assert_eq!([ttl("long.", 30), ttl("short.", 5), ttl("denied.", 0)], [None; 3]);
    }

    #[test]
    fn the_oldest_response_makes_room() {
        let (mut cache, now) = (Cache::default(), Instant::now());
        for nth in 0..=ENTRIES_MAX {
            cache.put(question(&format!("n{nth}.")), &mut answer(30), now);
        }
        assert_eq!(cache.responses(now).count(), ENTRIES_MAX);
        assert!(cache.get(&question("n0."), now).is_none());
        cache.put(question("later."), &mut answer(30), now + Duration::from_secs(30));
        assert_eq!((cache.entries.len(), cache.order.len()), (1, 1));
    }
}
