//! Passing file descriptors over a Unix socket (`SCM_RIGHTS`), along with the bytes of a line.

use std::io::{self, IoSlice, IoSliceMut};
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};

use nix::sys::socket::{ControlMessage, ControlMessageOwned, MsgFlags, recvmsg, sendmsg};

/// More than this many in one message are cut off: standard streams and a terminal are four.
const AT_ONCE_MAX: usize = 4;

/// Sends `bytes` together with `files`; returns the number of bytes sent.
pub(super) fn send(
    socket: BorrowedFd<'_>,
    bytes: &[u8],
    files: &[BorrowedFd<'_>],
) -> io::Result<usize> {
    let numbers: Vec<RawFd> = files.iter().map(AsRawFd::as_raw_fd).collect();
    let rights = [ControlMessage::ScmRights(&numbers)];
    let control = if files.is_empty() { &[][..] } else { &rights[..] };
    let flags = MsgFlags::MSG_NOSIGNAL;
    Ok(sendmsg::<()>(socket.as_raw_fd(), &[IoSlice::new(bytes)], control, flags, None)?)
}

/// Receives into `buffer`, and adds the files that came along to `files`.
pub(super) fn receive(
    socket: BorrowedFd<'_>,
    buffer: &mut [u8],
    files: &mut Vec<OwnedFd>,
) -> io::Result<usize> {
    let mut space = nix::cmsg_space!([RawFd; AT_ONCE_MAX]);
    let mut parts = [IoSliceMut::new(buffer)];
    let flags = MsgFlags::MSG_CMSG_CLOEXEC;
    let message = recvmsg::<()>(socket.as_raw_fd(), &mut parts, Some(&mut space), flags)?;
    for control in message.cmsgs()? {
        if let ControlMessageOwned::ScmRights(numbers) = control {
            for number in numbers {
                // SAFETY: the kernel has just made this descriptor for us and for nobody else.
                #[expect(unsafe_code, reason = "received descriptors come as bare numbers")]
                files.push(unsafe { OwnedFd::from_raw_fd(number) });
            }
        }
    }
    Ok(message.bytes)
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::io::{Read, Write};
    use std::os::fd::AsFd;
    use std::os::unix::net::UnixStream;

    use super::*;

    #[test]
    fn files_arrive_with_their_line() {
        let (here, there) = UnixStream::pair().expect("a pair of sockets");
        let (read, write) = nix::unistd::pipe().expect("a pipe");
        let sent = send(here.as_fd(), b"line\n", &[write.as_fd()]).expect("sends");
        assert_eq!(sent, 5);
        drop(write);
        let (mut buffer, mut files) = ([0; 16], Vec::new());
        assert_eq!(receive(there.as_fd(), &mut buffer, &mut files).expect("receives"), 5);
        let mut received = File::from(files.pop().expect("the pipe's end came along"));
        received.write_all(b"through").expect("writes");
        drop(received);
        let mut text = String::new();
        File::from(read).read_to_string(&mut text).expect("reads");
        assert_eq!(text, "through");
    }
}
