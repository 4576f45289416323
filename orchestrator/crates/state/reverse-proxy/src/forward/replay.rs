//! What is kept of a request in order to send it again. Pure.
//!
//! Nearly every request is kept, and hardly any is sent again. So the headers are kept as one text:
//! a clone of their map would count a reference for each name and value, and again when it is dropped.

use http::{HeaderName, HeaderValue, Method, Request, Uri, Version};

use crate::message::request_body::RequestBody;
use crate::upstream::endpoint::BackendRequest;

pub(crate) struct Replay {
    method: Method,
    uri: Uri,
    version: Version,
    /// A line for each header: a byte that is 1 if the value is sensitive, and then `name:value`.
    headers: Vec<u8>,
    body: RequestBody,
}

impl Replay {
    /// `None` unless the request's body is small and in memory.
    pub(crate) fn of(request: &Request<RequestBody>) -> Option<Self> {
        let body = request.body().copy()?;

        let line_lengths =
            request.headers().iter().map(|(name, value)| name.as_str().len() + value.len() + 3);
        let mut headers = Vec::with_capacity(line_lengths.sum());
        for (name, value) in request.headers() {
            headers.push(u8::from(value.is_sensitive()));
            headers.extend_from_slice(name.as_str().as_bytes());
            headers.push(b':');
            headers.extend_from_slice(value.as_bytes());
            headers.push(b'\n');
        }

        let method = request.method().clone();
        Some(Self { method, uri: request.uri().clone(), version: request.version(), headers, body })
    }

    /// `None` if a header of the original was invalid.
    pub(crate) fn into_request(self) -> Option<BackendRequest> {
        let mut request = Box::new(Request::new(self.body));
        *request.method_mut() = self.method;
        *request.uri_mut() = self.uri;
        *request.version_mut() = self.version;

        let lines = self.headers.split(|byte| *byte == b'\n');
        for (sensitive, line) in lines.filter_map(<[u8]>::split_first) {
            let colon = line.iter().position(|byte| *byte == b':')?;
            let name = HeaderName::from_lowercase(&line[..colon]).ok()?;
            let mut value = HeaderValue::from_bytes(&line[colon + 1..]).ok()?;
            value.set_sensitive(*sensitive == 1);
            request.headers_mut().append(name, value);
        }
        Some(request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replayed_request_has_the_head_of_the_original() {
        let mut secret = HeaderValue::from_static("secret");
        secret.set_sensitive(true);
        let original = Request::put("https://a.test/b?c")
            .version(Version::HTTP_2)
            .header("x-twice", &b" a:b\t\xff"[..])
            .header("authorization", secret)
            .header("x-twice", "")
            .body(RequestBody::default())
            .expect("valid");

        let again = Replay::of(&original).and_then(Replay::into_request).expect("it has no body");
        assert_eq!(again.headers(), original.headers());
        assert_eq!(format!("{:?}", again.map(drop)), format!("{:?}", original.map(drop)));
    }
}
