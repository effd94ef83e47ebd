package consul

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http/httptest"
	"net/url"
	"runtime"
	"strings"
	"testing"
)

func TestMarshalEqualsPackageJSON(t *testing.T) {
	for _, v := range []any{
		nil,
		1,
		[]int(nil),
		[]int{},
		[]string{"<a>", "b"},
		[]byte("ab"),
		json.RawMessage(`[1, 2]`),
		[]any{nil, 1, []int{2, 3}},
		[]pair{{Key: "a", Value: []byte("v")}, {}},
		[]*pair{nil, {}},
	} {
		want, _ := json.Marshal(v)
		if got, err := marshal(v); err != nil || string(got) != string(want) {
			t.Errorf("got %s and %v, want %s", got, err, want)
		}
	}
}

func TestStreamedListHasTheBytesOfTheWholeReply(t *testing.T) {
	for seed := range uint64(40) {
		rng := rand.New(rand.NewPCG(seed, 0))
		pairs := make([]pair, 1+rng.IntN(1<<rng.IntN(10)))
		var results []txnResult
		for i := range pairs {
			text := strings.Repeat("<[]é\n", rng.IntN(20))
			pairs[i] = pair{Key: text, Value: []byte(text), Flags: rng.Uint64(), Session: text[:len(text)/2]}
			results = append(results, txnResult{&pairs[i]})
		}
		query := []url.Values{{}, {"pretty": nil}}[seed%2]
		check := func(whole any, stream func(*request) error) {
			w := httptest.NewRecorder()
			r := &request{w: w, query: query}
			want, _ := r.encode(whole)
			if err := stream(r); err != nil || w.Body.String() != string(want) {
				t.Fatalf("seed %d: error %v\n got %.500s\nwant %.500s", seed, err, w.Body, want)
			}
		}
		check(pairs, func(r *request) error { return streamList(r, []pair{}, pairs) })
		check(readTxnReply{Results: results}, func(r *request) error {
			return streamList(r, readTxnReply{Results: results[:0]}, results)
		})
	}
}

func TestReadingATreeInATransactionAllocatesLittleBesidesItsResults(t *testing.T) {
	const keys = 10000
	s := keySnapshot{keys: map[string]keyState{}}
	for i := range keys {
		s.keys[fmt.Sprint("k/", i)] = keyState{create: 1, mod: 1}
	}
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	e := evaluate([]keyOp{{Verb: verbGetTree, Key: "k/"}}, s, uncommitted, nil)
	runtime.ReadMemStats(&after)
	if perKey := (after.TotalAlloc - before.TotalAlloc) / keys; len(e.results) != keys || perKey > 3*pairOverhead {
		t.Errorf("got %d results and %d bytes for each, want %d and at most %d",
			len(e.results), perKey, keys, 3*pairOverhead)
	}
}
