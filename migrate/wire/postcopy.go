package wire

// KindMissing lists the pages that are left to post-copy. It precedes the state, and is sent only if the mode allows it.
const KindMissing uint8 = 30
