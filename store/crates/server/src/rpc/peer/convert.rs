//! Converts between the peer protocol's messages and the types of `raft::peers`.

use proto::peer as pb;
use store_config::Versions;
use store_engine::wal::{Entry, LogId, Vote};
use store_raft::{
    AppendEntries, AppendEntriesReply, MemberChange, MemberChangeError, RequestVote,
    RequestVoteReply, SnapshotChunk, TransferLeader,
};
use tonic::Status;

use super::super::{Fingerprint, status};

/// Unwraps a required field.
fn required<T>(field: Option<T>) -> Result<T, Status> {
    field.ok_or_else(status::peer_field_missing)
}

fn log_id(id: LogId) -> pb::LogId {
    pb::LogId { term: id.term, index: id.index }
}

fn read_log_id(id: pb::LogId) -> LogId {
    LogId { term: id.term, index: id.index }
}

fn ballot(vote: Vote) -> pb::Ballot {
    pb::Ballot { term: vote.term, member: vote.node, committed: vote.committed }
}

fn read_ballot(vote: pb::Ballot) -> Vote {
    Vote { term: vote.term, node: vote.member, committed: vote.committed }
}

pub(super) fn append(append: AppendEntries) -> pb::AppendRequest {
    let entry = |entry: Entry| pb::Entry {
        id: Some(log_id(entry.id)),
        tag: entry.tag.into(),
        body: entry.body,
    };
    pb::AppendRequest {
        vote: Some(ballot(append.vote)),
        previous: append.previous.map(log_id),
        entries: append.entries.into_iter().map(entry).collect(),
        committed: append.committed.map(log_id),
    }
}

pub(super) fn read_append(request: pb::AppendRequest) -> Result<AppendEntries, Status> {
    let entry = |entry: pb::Entry| {
        Ok(Entry {
            id: read_log_id(required(entry.id)?),
            // A tag out of range becomes an unknown tag, which is refused when the entry is
            // decoded.
            tag: u8::try_from(entry.tag).unwrap_or(u8::MAX),
            body: entry.body,
        })
    };
    Ok(AppendEntries {
        vote: read_ballot(required(request.vote)?),
        previous: request.previous.map(read_log_id),
        entries: request.entries.into_iter().map(entry).collect::<Result<_, Status>>()?,
        committed: request.committed.map(read_log_id),
    })
}

pub(super) fn appended(appended: AppendEntriesReply) -> pb::AppendResponse {
    use pb::append_response::Outcome;
    let outcome = match appended {
        AppendEntriesReply::Matched(upto) => {
            Outcome::Matched(pb::Matched { upto: upto.map(log_id) })
        }
        AppendEntriesReply::Conflict(at) => Outcome::Conflict(log_id(at)),
        AppendEntriesReply::Higher(vote) => Outcome::Higher(ballot(vote)),
    };
    pb::AppendResponse { outcome: Some(outcome) }
}

pub(super) fn read_appended(response: pb::AppendResponse) -> Result<AppendEntriesReply, Status> {
    use pb::append_response::Outcome;
    Ok(match required(response.outcome)? {
        Outcome::Matched(matched) => AppendEntriesReply::Matched(matched.upto.map(read_log_id)),
        Outcome::Conflict(at) => AppendEntriesReply::Conflict(read_log_id(at)),
        Outcome::Higher(vote) => AppendEntriesReply::Higher(read_ballot(vote)),
    })
}

pub(super) fn vote_request(request: RequestVote) -> pb::VoteRequest {
    pb::VoteRequest {
        vote: Some(ballot(request.vote)),
        last: request.last.map(log_id),
        transfer: request.transfer,
    }
}

pub(super) fn read_vote_request(request: pb::VoteRequest) -> Result<RequestVote, Status> {
    Ok(RequestVote {
        vote: read_ballot(required(request.vote)?),
        last: request.last.map(read_log_id),
        transfer: request.transfer,
    })
}

pub(super) fn voted(voted: RequestVoteReply) -> pb::VoteResponse {
    pb::VoteResponse {
        vote: Some(ballot(voted.vote)),
        granted: voted.granted,
        last: voted.last.map(log_id),
    }
}

pub(super) fn read_voted(response: pb::VoteResponse) -> Result<RequestVoteReply, Status> {
    Ok(RequestVoteReply {
        vote: read_ballot(required(response.vote)?),
        granted: response.granted,
        last: response.last.map(read_log_id),
    })
}

pub(super) fn transfer(transfer: TransferLeader) -> pb::TransferLeaderRequest {
    pb::TransferLeaderRequest {
        vote: Some(ballot(transfer.vote)),
        to: transfer.to,
        last: transfer.last.map(log_id),
    }
}

pub(super) fn read_transfer(request: pb::TransferLeaderRequest) -> Result<TransferLeader, Status> {
    Ok(TransferLeader {
        vote: read_ballot(required(request.vote)?),
        to: request.to,
        last: request.last.map(read_log_id),
    })
}

pub(super) fn snapshot_chunk(snapshot_chunk: SnapshotChunk) -> pb::SnapshotPiece {
    let SnapshotChunk { vote, number, chunk } = snapshot_chunk;
    pb::SnapshotPiece { vote: Some(ballot(vote)), number, chunk }
}

pub(super) fn read_snapshot_chunk(message: pb::SnapshotPiece) -> Result<SnapshotChunk, Status> {
    let pb::SnapshotPiece { vote, number, chunk } = message;
    Ok(SnapshotChunk { vote: read_ballot(required(vote)?), number, chunk })
}

pub(super) fn installed(vote: Vote) -> pb::SnapshotInstalled {
    pb::SnapshotInstalled { vote: Some(ballot(vote)) }
}

pub(super) fn read_installed(message: pb::SnapshotInstalled) -> Result<Vote, Status> {
    required(message.vote).map(read_ballot)
}

pub(super) fn change(change: MemberChange) -> pb::ChangeMembersRequest {
    use pb::change_members_request::Change;
    let member = |id, peer_urls| pb::Member { id, peer_urls, ..pb::Member::default() };
    let change = match change {
        MemberChange::Add { id, urls, learner } => {
            Change::Add(pb::Member { learner, ..member(id, urls) })
        }
        MemberChange::Promote(id) => Change::Promote(id),
        MemberChange::Remove(id) => Change::Remove(id),
        MemberChange::Move { id, urls } => Change::Move(member(id, urls)),
    };
    pb::ChangeMembersRequest { change: Some(change) }
}

pub(super) fn read_change(request: pb::ChangeMembersRequest) -> Result<MemberChange, Status> {
    use pb::change_members_request::Change;
    Ok(match required(request.change)? {
        Change::Add(pb::Member { id, peer_urls: urls, learner, .. }) => {
            MemberChange::Add { id, urls, learner }
        }
        Change::Promote(id) => MemberChange::Promote(id),
        Change::Remove(id) => MemberChange::Remove(id),
        Change::Move(pb::Member { id, peer_urls: urls, .. }) => MemberChange::Move { id, urls },
    })
}

pub(super) fn status(versions: Versions, cannot_call_back: bool) -> pb::StatusResponse {
    let Versions { oldest: oldest_protocol, newest: newest_protocol, api: (api_major, api_minor) } =
        versions;
    pb::StatusResponse { oldest_protocol, newest_protocol, api_major, api_minor, cannot_call_back }
}

pub(super) fn read_versions(response: pb::StatusResponse) -> Versions {
    let api = (response.api_major, response.api_minor);
    Versions { oldest: response.oldest_protocol, newest: response.newest_protocol, api }
}

pub(super) fn fingerprint(own: Fingerprint) -> pb::HashKvResponse {
    let Fingerprint { applied, revision, compacted, hash, unreadable } = own;
    pb::HashKvResponse { applied, revision, compacted, hash, unreadable }
}

pub(super) fn read_fingerprint(response: pb::HashKvResponse) -> Fingerprint {
    let pb::HashKvResponse { applied, revision, compacted, hash, unreadable } = response;
    Fingerprint { applied, revision, compacted, hash, unreadable }
}

/// Each error with its value on the wire.
const REFUSALS: [(MemberChangeError, pb::MembersRefusal); 8] = [
    (MemberChangeError::NotFound, pb::MembersRefusal::NotFound),
    (MemberChangeError::Exists, pb::MembersRefusal::Exists),
    (MemberChangeError::UrlsExist, pb::MembersRefusal::UrlsExist),
    (MemberChangeError::NotLearner, pb::MembersRefusal::NotLearner),
    (MemberChangeError::LearnerLags, pb::MembersRefusal::LearnerLags),
    (MemberChangeError::TooManyLearners, pb::MembersRefusal::TooManyLearners),
    (MemberChangeError::TooFewStarted, pb::MembersRefusal::TooFewStarted),
    (MemberChangeError::Unhealthy, pb::MembersRefusal::Unhealthy),
];

/// Converts the result of a membership change. `None` means that the member does not lead.
pub(super) fn changed(
    changed: Option<Result<u64, MemberChangeError>>,
) -> pb::ChangeMembersResponse {
    use pb::change_members_response::Outcome;
    let outcome = changed.map(|changed| match changed {
        Ok(entry) => Outcome::Entry(entry),
        Err(refusal) => {
            let code = REFUSALS.iter().find(|(known, _)| *known == refusal);
            Outcome::Refusal(code.expect("each has one").1.into())
        }
    });
    pb::ChangeMembersResponse { outcome }
}

pub(super) fn read_changed(
    response: pb::ChangeMembersResponse,
) -> Result<Option<Result<u64, MemberChangeError>>, Status> {
    use pb::change_members_response::Outcome;
    match response.outcome {
        None => Ok(None),
        Some(Outcome::Entry(entry)) => Ok(Some(Ok(entry))),
        Some(Outcome::Refusal(code)) => {
            let refusal = REFUSALS.iter().find(|(_, known)| i32::from(*known) == code);
            required(refusal).map(|(refusal, _)| Some(Err(*refusal)))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    #[test]
    fn every_message_comes_back_as_it_was() {
        let (id, vote) = (LogId { term: 3, index: 9 }, Vote { term: 3, node: 7, committed: true });
        for (previous, entries) in
            [(None, vec![]), (Some(id), vec![Entry { id, tag: 3, body: Bytes::from("body") }])]
        {
            let message = AppendEntries { vote, previous, entries, committed: previous };
            assert_eq!(read_append(append(message.clone())).expect("own words"), message);
        }
        for message in [
            AppendEntriesReply::Matched(None),
            AppendEntriesReply::Matched(Some(id)),
            AppendEntriesReply::Conflict(id),
            AppendEntriesReply::Higher(vote),
        ] {
            assert_eq!(read_appended(appended(message)).expect("own words"), message);
        }
        for (last, flag) in [(None, false), (Some(id), true)] {
            let asks = RequestVote { vote, last, transfer: flag };
            assert_eq!(read_vote_request(vote_request(asks)).expect("own words"), asks);
            let response = RequestVoteReply { vote, granted: flag, last };
            assert_eq!(read_voted(voted(response)).expect("own words"), response);
            let hands = TransferLeader { vote, to: 8, last };
            assert_eq!(read_transfer(transfer(hands)).expect("own words"), hands);
        }
        let urls = vec!["http://m5".to_owned()];
        for requested in [
            MemberChange::Move { id: 5, urls: urls.clone() },
            MemberChange::Add { id: 5, urls: urls.clone(), learner: false },
            MemberChange::Add { id: 5, urls, learner: true },
            MemberChange::Promote(5),
            MemberChange::Remove(5),
        ] {
            assert_eq!(read_change(change(requested.clone())).expect("own words"), requested);
        }
        let refusals = REFUSALS.map(|(refusal, _)| Some(Err(refusal)));
        for response in refusals.into_iter().chain([None, Some(Ok(7))]) {
            assert_eq!(read_changed(changed(response)).expect("own words"), response);
        }
        let part = SnapshotChunk { vote, number: 2, chunk: Bytes::from("chunk") };
        assert_eq!(read_snapshot_chunk(snapshot_chunk(part.clone())).expect("own words"), part);
        assert_eq!(read_installed(installed(vote)).expect("own words"), vote);
        assert!(read_append(pb::AppendRequest::default()).is_err());
        assert!(read_appended(pb::AppendResponse::default()).is_err());
    }
}
