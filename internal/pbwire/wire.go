// Package pbwire reads and writes protobuf's wire form field by field. It is for
// the messages that come so often that a tree of Go values for each would cost
// more than what they ask for: requests on their way in (core/api/v3rpc), commands
// (core/machine) and their replies. Everything else is generated code.
//
// Next takes one field after another off a message; AppendInt, AppendBool and
// AppendBytes write them. What is read aliases the message.
//
// Refused, with ErrMalformed: whatever protobuf's own decoder refuses.
package pbwire

import (
	"errors"
	"fmt"

	"google.golang.org/protobuf/encoding/protowire"
)

// ErrMalformed says that bytes are not a protobuf message at all.
var ErrMalformed = errors.New("malformed request")

// Field is one field of a message as it stands on the wire.
type Field struct {
	Num   protowire.Number
	Type  protowire.Type
	Uint  uint64 // value of a varint
	Bytes []byte // content of a length-delimited field, aliasing the message
}

// Next takes the first field off msg, which isn't empty. Fixed-width and group
// fields come back without their value: no message read here has one, so they are unknown.
func Next(msg []byte) (f Field, rest []byte, err error) {
	num, typ, n := protowire.ConsumeTag(msg)
	if n < 0 {
		return f, nil, fmt.Errorf("%w: %w", ErrMalformed, protowire.ParseError(n))
	}
	if num > protowire.MaxValidNumber {
		return f, nil, fmt.Errorf("%w: field %d is beyond protobuf's last", ErrMalformed, num)
	}
	f.Num, f.Type = num, typ
	msg = msg[n:]
	switch typ {
	case protowire.VarintType:
		f.Uint, n = protowire.ConsumeVarint(msg)
	case protowire.BytesType:
		f.Bytes, n = protowire.ConsumeBytes(msg)
	default:
		n = protowire.ConsumeFieldValue(num, typ, msg)
	}
	if n < 0 {
		return f, nil, fmt.Errorf("%w: field %d: %w", ErrMalformed, num, protowire.ParseError(n))
	}
	return f, msg[n:], nil
}

// AppendInt appends a varint field unless it has proto3's default value.
func AppendInt[T int64 | uint64](b []byte, num protowire.Number, v T) []byte {
	if v == 0 {
		return b
	}
	return protowire.AppendVarint(protowire.AppendTag(b, num, protowire.VarintType), uint64(v))
}

// AppendBool appends a field that is true; false is the default value.
func AppendBool(b []byte, num protowire.Number, v bool) []byte {
	return AppendInt(b, num, protowire.EncodeBool(v))
}

// AppendBytes appends a length-delimited field, empty or not.
func AppendBytes(b []byte, num protowire.Number, v []byte) []byte {
	return protowire.AppendBytes(protowire.AppendTag(b, num, protowire.BytesType), v)
}
