package v3json

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"strings"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/musterhq/muster/internal/limit/budget"
)

// codec encodes and decodes messages like etcd's gateway: it uses the field names from the .proto
// files, omits zero values and ignores unknown fields.
type codec struct{ runtime.JSONPb }

func newCodec() *codec {
	return &codec{runtime.JSONPb{
		UseProtoNames:  true,
		DiscardUnknown: true,
	}}
}

// Marshal encodes v without the spaces that protojson inserts at random, because some scripts parse
// the output with grep. It sends a largeReply to the client instead of returning it.
func (c *codec) Marshal(v any) ([]byte, error) {
	if m, ok := v.(proto.Message); ok {
		return c.encode(m)
	}
	if large, inStream := asLarge(v); large != nil {
		return nil, large.send(pieceWriter{size: pieceBytes, decode: decode, encode: c.encode}, inStream)
	}
	b, err := c.JSONPb.Marshal(v)
	return dropSpaces(b), err
}

// decode decodes a message of type d from protobuf.
func decode(d protoreflect.MessageDescriptor, b []byte) (proto.Message, error) {
	t, err := protoregistry.GlobalTypes.FindMessageByName(d.FullName())
	if err != nil {
		return nil, err
	}
	m := t.New().Interface()
	return m, proto.Unmarshal(b, m)
}

func (c *codec) encode(m proto.Message) ([]byte, error) {
	// Preallocate the buffer. Growing it would produce garbage five times the size of the response.
	b, err := c.MarshalAppend(make([]byte, 0, proto.Size(m)*3/2+256), m)
	return dropSpaces(b), err
}

// dropSpaces removes the white space between the tokens of valid JSON, in place.
func dropSpaces(b []byte) []byte {
	out, inString, escaped := b[:0], false, false
	for _, c := range b {
		switch {
		case escaped:
			escaped = false
		case c == '\\':
			escaped = true
		case c == '"':
			inString = !inString
		case c <= ' ' && !inString:
			continue
		}
		out = append(out, c)
	}
	return out
}

func (c *codec) NewDecoder(r io.Reader) runtime.Decoder {
	return newDecoder(r, func(raw []byte, v any) error {
		if m, ok := v.(proto.Message); ok {
			return c.UnmarshalOptions.Unmarshal(raw, m)
		}
		return c.Unmarshal(raw, v)
	})
}

// splitter reads consecutive JSON values.
type splitter struct {
	r       io.Reader
	decoder *json.Decoder
}

func newSplitter(r io.Reader) *splitter { return &splitter{r, json.NewDecoder(r)} }

func (s *splitter) next() (raw json.RawMessage, err error) {
	start := s.decoder.InputOffset()
	if err = s.decoder.Decode(&raw); err == nil && s.decoder.InputOffset()-start > budget.Small {
		// Replace the decoder after it has read a large value. A decoder never shrinks its buffer,
		// so an idle stream would otherwise keep that memory.
		rest, _ := io.ReadAll(s.decoder.Buffered()) // reading from memory does not fail
		*s = *newSplitter(io.MultiReader(bytes.NewReader(rest), s.r))
	}
	return raw, err
}

// newDecoder returns a decoder that passes each JSON value in r to the decode function. If decoding
// fails, the decoder rewords the error with [explain] and cancels the request.
func newDecoder(r io.Reader, decode func(raw []byte, v any) error) runtime.Decoder {
	values := newSplitter(r)
	return runtime.DecoderFunc(func(v any) error {
		raw, err := values.next()
		if err == nil {
			err = decode(raw, v)
		}
		err = explain(err)
		b, ok := r.(*body)
		switch {
		case !ok:
		case err == nil:
			b.read, b.objects.n = 0, 0
			if b.meter != nil {
				b.meter.Release()
			}
		case !errors.Is(err, io.EOF):
			b.abort(err)
		}
		return err
	})
}

// badBytes appears in protojson's error for a field that is not valid base64.
const badBytes = "for bytes field"

// explain improves a decoding error. It adds a hint to base64 errors, which are the most common
// mistake. It also replaces the non-breaking spaces that protojson inserts into its errors at
// random.
func explain(err error) error {
	if err == nil || errors.Is(err, io.EOF) {
		return err
	}
	text := strings.ReplaceAll(err.Error(), "\u00a0", " ")
	if strings.Contains(text, badBytes) {
		text += ` (bytes fields must be base64-encoded; to send plain text, set the header "` + BytesHeader + `: text")`
	}
	return errors.New(text)
}

// textCodec encodes bytes fields as text instead of base64.
type textCodec struct {
	codec
	types textTypes
}

func newTextCodec() *textCodec {
	c := &textCodec{codec: *newCodec()}
	c.UnmarshalOptions.DiscardUnknown = false
	return c
}

func (c *textCodec) Marshal(v any) ([]byte, error) {
	if large, inStream := asLarge(v); large != nil {
		// Look for bytes that are not text first, while an error can still replace the reply.
		p := pieceWriter{size: pieceBytes, decode: c.decode, encode: c.encode}
		if err := p.check(large.desc, large.message); err != nil {
			return nil, err
		}
		return nil, large.send(p, inStream)
	}
	switch v := v.(type) {
	case map[string]any: // a stream message, wrapped in "result"
		out := map[string]json.RawMessage{}
		for name, part := range v {
			b, err := c.Marshal(part)
			if err != nil {
				return nil, err
			}
			out[name] = b
		}
		return json.Marshal(out)
	case proto.Message:
		text, err := c.types.newMessage(v.ProtoReflect().Descriptor())
		if err != nil {
			return nil, err
		}
		if text != nil {
			if err := convert(v, text); err != nil {
				return nil, notText(err)
			}
			return c.codec.Marshal(text)
		}
	}
	return c.codec.Marshal(v)
}

// decode decodes a message of type d from protobuf, with text in place of bytes.
func (c *textCodec) decode(d protoreflect.MessageDescriptor, b []byte) (proto.Message, error) {
	text, err := c.types.newMessage(d)
	if err != nil {
		return nil, err
	}
	if err := proto.Unmarshal(b, text); err != nil {
		return nil, notText(err)
	}
	return text, nil
}

func notText(err error) error {
	return status.Errorf(codes.InvalidArgument, "%v: repeat the request without the header %s", err, BytesHeader)
}

func (c *textCodec) NewDecoder(r io.Reader) runtime.Decoder {
	return newDecoder(r, func(raw []byte, v any) error {
		m, ok := v.(proto.Message)
		if !ok {
			return json.Unmarshal(raw, v)
		}
		text, err := c.types.newMessage(m.ProtoReflect().Descriptor())
		if err != nil {
			return err
		}
		if err := c.UnmarshalOptions.Unmarshal(raw, text); err != nil {
			return err
		}
		return convert(text, m)
	})
}

// convert copies a message into a message of another type with the same protobuf encoding.
func convert(from, to proto.Message) error {
	b, err := proto.Marshal(from)
	if err != nil {
		return err
	}
	return proto.Unmarshal(b, to)
}
