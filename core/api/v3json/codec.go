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
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/internal/budget"
)

// codec writes and reads messages as etcd's gateway does: fields have their names from the .proto files, what is zero is
// left out, and what nobody knows is passed over.
type codec struct{ runtime.JSONPb }

func newCodec() *codec {
	return &codec{runtime.JSONPb{
		MarshalOptions:   protojson.MarshalOptions{UseProtoNames: true},
		UnmarshalOptions: protojson.UnmarshalOptions{DiscardUnknown: true},
	}}
}

// Marshal leaves the spaces out that protojson puts in at random, so that nobody relies on where they are: some who
// parse with grep do.
func (c *codec) Marshal(v any) ([]byte, error) {
	m, ok := v.(proto.Message)
	if !ok {
		b, err := c.JSONPb.Marshal(v)
		return dropSpaces(b), err
	}
	// A buffer that grows step by step would leave five times the answer as garbage.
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
	values := newSplitter(r)
	return decoder(r, func(v any) error {
		raw, err := values.next()
		if err != nil {
			return err
		}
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
		// A decoder never shrinks its buffer, and the stream may now stay idle.
		rest, _ := io.ReadAll(s.decoder.Buffered()) // reading from memory does not fail
		*s = *newSplitter(io.MultiReader(bytes.NewReader(rest), s.r))
	}
	return raw, err
}

// decoder tells of failures as a client can use them.
func decoder(r io.Reader, decode func(any) error) runtime.Decoder {
	return runtime.DecoderFunc(func(v any) error {
		err := explain(decode(v))
		b, ok := r.(*body)
		switch {
		case !ok:
		case err == nil:
			b.read, b.objects.n = 0, 0
			if b.meter != nil {
				b.meter.Release()
			}
		case !errors.Is(err, io.EOF):
			b.unreadable(err)
		}
		return err
	})
}

// badBytes is in protojson's error for a field that isn't base64.
const badBytes = "for bytes field"

// explain adds the remedy to what is everybody's first mistake, and takes the
// hard space out that protojson puts in at random, so that nobody relies on its texts.
func explain(err error) error {
	if err == nil || errors.Is(err, io.EOF) {
		return err
	}
	text := strings.ReplaceAll(err.Error(), "\u00a0", " ")
	if strings.Contains(text, badBytes) {
		text += ` (bytes are written as base64, or as text beside the header "` + BytesHeader + `: text")`
	}
	return errors.New(text)
}

// textCodec has text where messages have bytes.
type textCodec struct {
	codec
	twins twins
}

func newTextCodec() *textCodec {
	c := &textCodec{codec: *newCodec()}
	c.UnmarshalOptions.DiscardUnknown = false
	return c
}

func (c *textCodec) Marshal(v any) ([]byte, error) {
	switch v := v.(type) {
	case map[string]any: // a stream's message, as its "result"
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
		twin, err := c.twins.of(v.ProtoReflect().Descriptor())
		if err != nil {
			return nil, err
		}
		if twin != nil {
			if err := convert(v, twin); err != nil {
				return nil, status.Errorf(codes.InvalidArgument, "%v: ask for it without the header %s", err, BytesHeader)
			}
			return c.codec.Marshal(twin)
		}
	}
	return c.codec.Marshal(v)
}

func (c *textCodec) NewDecoder(r io.Reader) runtime.Decoder {
	values := newSplitter(r)
	return decoder(r, func(v any) error {
		raw, err := values.next()
		if err != nil {
			return err
		}
		m, ok := v.(proto.Message)
		if !ok {
			return json.Unmarshal(raw, v)
		}
		twin, err := c.twins.of(m.ProtoReflect().Descriptor())
		if err != nil {
			return err
		}
		if err := c.UnmarshalOptions.Unmarshal(raw, twin); err != nil {
			return err
		}
		return convert(twin, m)
	})
}

// convert copies a message into one that has the same wire form.
func convert(from, to proto.Message) error {
	b, err := proto.Marshal(from)
	if err != nil {
		return err
	}
	return proto.Unmarshal(b, to)
}
