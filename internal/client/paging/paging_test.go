package paging

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/mustertest"
)

func TestPagesFollowTheOptions(t *testing.T) {
	cluster := mustertest.Start(t, 1)
	writer := cluster.Client()
	reader := cluster.Open(sdk.Config{MaxMsgSize: 25 << 10}) // two values fit into a response
	put := func(key string, size int) int64 {
		r, err := writer.Put(t.Context(), key, make([]byte, size))
		if err != nil {
			t.Fatal(err)
		}
		return r.Header.Revision
	}
	put("/huge", 30<<10)
	put("a", 10<<10)
	early := put("b", 10<<10)
	put("c", 10<<10)
	put("z", 0)
	for _, tt := range []struct {
		name string
		keys Range
		want string // the pages; the key d is written after the first
		code codes.Code
	}{
		{"latest revision", Range{Start: "a", Limit: 2}, "ab cd", codes.OK},
		{"first page's revision", Range{Start: "a", Limit: 2, Rev: new(int64)}, "ab c", codes.OK},
		{"given revision", Range{Start: "a", Limit: 1, Rev: &early}, "a b", codes.OK},
		{"no keys", Range{Start: "x", Limit: 2}, "", codes.OK},
		{"refused", Range{Start: "a", Limit: 16}, "", codes.ResourceExhausted},
		{"shrunk", Range{Start: "a", Limit: 16, Shrink: true}, "ab cd", codes.OK},
		{"shrunk to one key", Range{Start: "a", Limit: 4, Shrink: true}, "a b c d", codes.OK},
		{"one key refused", Range{Start: "/", Limit: 4, Shrink: true}, "", codes.ResourceExhausted},
	} {
		if _, err := writer.Delete(t.Context(), "d"); err != nil {
			t.Fatal(err)
		}
		var pages []string
		tt.keys.End = "z"
		err := tt.keys.Pages(t.Context(), reader, func(kvs []sdk.KV) error {
			page := ""
			for _, kv := range kvs {
				page += kv.Key
			}
			pages = append(pages, page)
			put("d", 0)
			return nil
		})
		if got := strings.Join(pages, " "); got != tt.want || status.Code(err) != tt.code {
			t.Errorf("%s: got %q, %v; want %q, %v", tt.name, got, err, tt.want, tt.code)
		}
	}

	keys, stop, visits := Range{Start: "a", End: "z", Limit: 1}, errors.New("stop"), 0
	err := keys.Pages(t.Context(), reader, func([]sdk.KV) error { visits++; return stop })
	if !errors.Is(err, stop) || visits != 1 {
		t.Errorf("got %v after %d pages, want %v after one", err, visits, stop)
	}

	cluster.Pause(0)
	defer cluster.Resume(0)
	keys.Timeout = 10 * time.Millisecond
	if err := keys.Each(t.Context(), reader, func(sdk.KV) {}); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("a paused member: got %v, want %v", err, context.DeadlineExceeded)
	}
}
