//! Released peers refuse a call with a text and no code, and know our refusals by these texts too.
//! So the texts never change.

use crate::rpc::status::PeerRefusal;

const TEXTS: [(&str, PeerRefusal); 6] = [
    ("incompatible version", PeerRefusal::Version),
    ("cluster ID mismatch", PeerRefusal::Cluster),
    ("to field mismatch", PeerRefusal::Member),
    ("the member has been permanently removed from the cluster", PeerRefusal::Removed),
    ("history mismatch", PeerRefusal::History),
    ("history mismatch, and the caller was removed", PeerRefusal::HistoryAndRemoved),
];

/// The refusal that a released peer means by `message`.
pub(crate) fn parse(message: &str) -> Option<PeerRefusal> {
    TEXTS.iter().find(|(text, _)| *text == message).map(|(_, refusal)| *refusal)
}

#[cfg(test)]
mod tests {
    use tonic::Status;

    use super::*;

    #[test]
    fn the_code_decides_and_released_peers_have_the_text() {
        for (text, refusal) in TEXTS {
            let response = crate::rpc::status::peer(refusal).into_http::<()>();
            let sent = Status::from_header_map(response.headers()).expect("a status");
            assert_eq!(sent.message(), text);
            let reworded = Status::with_metadata(sent.code(), "no", sent.metadata().clone());
            assert_eq!(PeerRefusal::of(&reworded), Some(refusal));
            assert_eq!(PeerRefusal::of(&Status::failed_precondition(text)), Some(refusal));
        }
        assert_eq!(PeerRefusal::of(&Status::failed_precondition("no")), None);
    }
}
