package keysync

import (
	"encoding/json"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"io"
	"strings"
)

// A consulEntry is one element of the array that "consul kv export" writes. A folder is an ordinary
// key that ends in a slash.
type consulEntry struct {
	Key   string `json:"key"`
	Flags uint64 `json:"flags"`
	// Value is base64 or null. It is kept raw so that a missing field is noticed.
	Value     json.RawMessage `json:"value"`
	Namespace string          `json:"namespace"`
	Partition string          `json:"partition"`
}

func parseConsul(text string, maxKeys int) (*File, error) {
	f := &File{Consul: true}
	dec := jsontext.NewDecoder(strings.NewReader(text))
	// The decoder's messages are not passed on, because they can quote a value.
	fail := func(err error) error {
		if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
			return fmt.Errorf("%w: it ends after %s; export or copy it again", ErrTruncated, Keys(len(f.entries)))
		}
		return fmt.Errorf("entry %d is not in the format of 'consul kv export', which is JSON with a key, flags and a base64 value", len(f.entries)+1)
	}
	if _, err := dec.ReadToken(); err != nil {
		return nil, fail(err)
	}
	for dec.PeekKind() != jsontext.KindEndArray {
		if len(f.entries) == maxKeys {
			return nil, tooManyKeys(maxKeys)
		}
		raw, err := dec.ReadValue()
		if err != nil {
			return nil, fail(err)
		}
		var in consulEntry
		if err := json.Unmarshal(raw, &in); err != nil {
			return nil, fail(err)
		}
		e, err := in.entry()
		if err != nil {
			return nil, fmt.Errorf("entry %d: %w", len(f.entries)+1, err)
		}
		f.entries = append(f.entries, e)
	}
	if _, err := dec.ReadToken(); err != nil {
		return nil, fail(err)
	}
	if _, err := dec.ReadToken(); !errors.Is(err, io.EOF) {
		return nil, errors.New("text follows the list of keys: import one export at a time")
	}
	return f, nil
}

func (in consulEntry) entry() (entry, error) {
	e := entry{key: in.Key, flags: in.Flags}
	if err := e.check(); err != nil {
		return e, err
	}
	for _, scope := range []string{in.Namespace, in.Partition} {
		if scope != "" && scope != "default" {
			return e, fmt.Errorf("the key %s is in a namespace or partition, which Muster does not have for keys: remove those fields, and import it under a prefix",
				Display(e.key))
		}
	}
	if len(in.Value) == 0 || in.Value[0] == '[' || json.Unmarshal(in.Value, &e.value) != nil {
		return e, fmt.Errorf("the value of %s is missing or is not base64", Display(e.key))
	}
	return e, nil
}
