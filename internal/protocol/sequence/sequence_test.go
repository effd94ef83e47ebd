package sequence_test

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/musterhq/muster/internal/protocol/sequence"
)

func TestKeysHaveTheReleasedForm(t *testing.T) {
	const want = "t/log/00000000000001ab-0000beef"
	if got := string(sequence.AppendKey(nil, "t/", 0x1ab, 0xbeef)); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	if number, nonce, ok := sequence.ParseKey("t/", want); number != 0x1ab || nonce != 0xbeef || !ok {
		t.Errorf("got %x, %x, %t", number, nonce, ok)
	}
	for _, key := range []string{
		"", "t/tail", want + "0", want[:len(want)-1], "u" + want[1:], "t/lag/00000000000001ab-0000beef",
		"t/log/00000000000001AB-0000beef", "t/log/00000000000001ab/0000beef", "t/log/80000000000001ab-0000beef",
	} {
		if _, _, ok := sequence.ParseKey("t/", key); ok {
			t.Errorf("%q is taken for a value's key", key)
		}
	}
}

var (
	tails = []string{
		`{}`, `{"seq":1,"bytes":0,"cut":1}`, " {\n\t\"cut\" : 2, \"seq\": 1, \"marks\": [ ] } ",
		`{"seq":12,"bytes":480,"cut":3,"marks":[{"seq":1,"bytes":-7},{"seq":9,"bytes":400}]}`,
		`{"seq":2305843009213693952}`,
	}
	otherValues = []string{
		``, `7`, `null`, `[]`, `{`, `{"seq":1`, `{"seq":1,}`, `{"seq":1}}`, `{"seq":1 "cut":1}`, `{"name":"x"}`,
		`{"seq":"1"}`, `{"seq":1.5}`, `{"seq":01}`, `{"seq":- 1}`, `{"seq":-1}`, `{"bytes":-1}`, `{"seq":1,"cut":3}`,
		`{"seq":2305843009213693953}`, `{"seq":18446744073709551617}`, `{"marks":[1]}`, `{"marks":[{"x":1}]}`,
	}
)

func TestOnlyTailsAreParsed(t *testing.T) {
	for _, text := range slices.Concat(tails, otherValues) {
		_, err := sequence.ParseTail([]byte(text))
		if (err == nil) != slices.Contains(tails, text) || err != nil && !errors.Is(err, sequence.ErrUnrelated) {
			t.Errorf("%s: %v", text, err)
		}
	}
}

// Release 0.9.0 and earlier wrote tails with encoding/json.
func FuzzTailsAgreeWithEncodingJSON(f *testing.F) {
	for _, text := range slices.Concat(tails, otherValues) {
		f.Add([]byte(text))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		got, err := sequence.ParseTail(b)
		if err != nil || bytes.Count(b, []byte("marks")) > 1 { // encoding/json merges repeated lists
			return
		}
		var want struct {
			Seq   int64 `json:"seq"`
			Bytes int64 `json:"bytes"`
			Cut   int64 `json:"cut"`
			Marks []struct {
				Seq   int64 `json:"seq"`
				Bytes int64 `json:"bytes"`
			} `json:"marks,omitempty"`
		}
		if err := json.Unmarshal(b, &want); err != nil || fmt.Sprint(got) != fmt.Sprint(want) {
			t.Fatalf("%s: got %v, want %v, %v", b, got, want, err)
		}
		if text, err := json.Marshal(want); err != nil || !bytes.Equal(got.AppendTo(nil), text) {
			t.Fatalf("wrote %s, want %s, %v", got.AppendTo(nil), text, err)
		}
	})
}
