package migratev1

import (
	"fmt"

	"google.golang.org/grpc/encoding"
	grpcproto "google.golang.org/grpc/encoding/proto"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// Counting is gRPC's own codec, but refuses a message with more than so many parts before any is made. Its size is no bound on memory: an
// empty part has two bytes on the wire, and may have a hundred times that when it is decoded.
func Counting(most int) encoding.CodecV2 {
	return counting{encoding.GetCodecV2(grpcproto.Name), most}
}

type counting struct {
	encoding.CodecV2
	most int
}

func (c counting) Unmarshal(data mem.BufferSlice, v any) error {
	m, ok := v.(proto.Message)
	if !ok {
		return fmt.Errorf("a %T is no message", v)
	}
	whole := data.MaterializeToBuffer(mem.DefaultBufferPool())
	defer whole.Free()
	if n := parts(whole.ReadOnlyData(), m.ProtoReflect().Descriptor()); n > c.most {
		return fmt.Errorf("a message has %d parts, which is more than %d", n, c.most)
	}
	return proto.Unmarshal(whole.ReadOnlyData(), m)
}

// parts counts up to what is malformed, where decoding ends, too. None of our messages has itself in it.
func parts(data []byte, of protoreflect.MessageDescriptor) (n int) {
	for len(data) > 0 {
		number, kind, tag := protowire.ConsumeTag(data)
		if tag < 0 {
			break
		}
		size := protowire.ConsumeFieldValue(number, kind, data[tag:])
		if size < 0 {
			break
		}
		switch field := of.Fields().ByNumber(number); {
		case field == nil || kind != protowire.BytesType:
		case field.Message() != nil:
			inner, _ := protowire.ConsumeBytes(data[tag:])
			n += 1 + parts(inner, field.Message())
		case field.IsList():
			n++
		}
		data = data[tag+size:]
	}
	return n
}
