package kind

import "errors"

type minorError struct{ error }

func (e minorError) Unwrap() error { return e.error }

// Minor marks a failure after the commit that costs the process no connection and no stored data, such as
// a dropped datagram. Any failure without the mark makes the migration incomplete. Minor(nil) is nil.
func Minor(err error) error {
	if err == nil {
		return nil
	}
	return minorError{err}
}

// IsMinor reports an error that Minor returned. An error that wraps or joins one is not minor.
func IsMinor(err error) bool {
	minor, ok := errors.AsType[minorError](err)
	return ok && minor.Error() == err.Error()
}
