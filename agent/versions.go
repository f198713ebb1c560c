package agent

import (
	"errors"
	"fmt"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protowire"

	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// allKnown reports an option of a later release as [errors.ErrUnsupported]. Protobuf would pass over it, and it may be a limit.
func allKnown(o *migratev1.Options) error {
	unknown := o.ProtoReflect().GetUnknown()
	if len(unknown) == 0 {
		return nil
	}
	number, _, _ := protowire.ConsumeTag(unknown)
	return fmt.Errorf("option %d requires a newer release: %w", number, errors.ErrUnsupported)
}

// notUnderstood is the answer to an order that cannot be read. For one of another release it has the code that gRPC has for a call
// of another release.
func notUnderstood(err error) error {
	if errors.Is(err, errors.ErrUnsupported) {
		return status.Error(codes.Unimplemented, err.Error())
	}
	return status.Error(codes.InvalidArgument, err.Error())
}
