//! The lines of a response that goes on, such as a watch or a log search, as text.

use component_client::LinesError;

use crate::error::root_cause;
use crate::{Body, Error};

/// More than the largest object, which is a line of a watch.
const LINE_BYTES_MAX: usize = 32 << 20;

#[derive(Debug)]
pub struct Lines {
    lines: component_client::Lines<Body>,
    server: String,
}

impl Lines {
    pub(crate) fn new(body: Body, server: String) -> Self {
        Self { lines: component_client::Lines::new(body, LINE_BYTES_MAX), server }
    }

    /// The next line without its line break, or `None` at the end. Cancelling it loses nothing.
    pub async fn next(&mut self) -> Result<Option<String>, Error> {
        match self.lines.next().await {
            Ok(line) => Ok(line.or_else(|| self.lines.take_rest()).as_deref().map(text)),
            Err(LinesError::TooLong) => {
                Err(Error::Other("the server sent a line of more than 32 MiB".to_owned()))
            }
            Err(LinesError::Broken(error)) => {
                Err(Error::Unreachable { server: self.server.clone(), cause: root_cause(&error) })
            }
        }
    }

    /// The next line, if it has arrived.
    pub fn buffered(&mut self) -> Option<String> {
        self.lines.buffered().as_deref().map(text)
    }
}

fn text(line: &[u8]) -> String {
    String::from_utf8_lossy(line).into_owned()
}
