// Package compat checks the working tree against earlier releases.
//
// Each directory in testdata/releases holds the interfaces of one release and
// samples of the data that it stored. tools/record-release writes these files,
// and they are never edited. The tests named TestReleased... read them, here
// and in packages whose decoders are unexported. Each runs a [Gate], which also
// shows that its check fails on a [Break]. tools/compat checks the Go API and the
// protobuf definitions.
//
// Only tests import compat.
package compat
