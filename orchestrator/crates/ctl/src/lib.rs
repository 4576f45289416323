//! get, describe, apply, logs and the other commands that users know from kubectl.
