// Package topiccursor names and creates the cursors of topics, for package topic and the HTTP
// API. Package topic documents the keys.
package topiccursor

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/musterhq/muster/internal/protocol/cursorvalue"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/sdk"
)

// Key returns the key of the named cursor. The prefix is the topic's name and a slash.
func Key(prefix, name string) string { return prefix + "cursors/" + name }

// Create creates the named cursor before the oldest retained message, unless it exists, and reports
// whether it did. It waits through an outage until ctx ends.
//
// Create returns no error, because a subscription also works without a cursor, as it must if a
// permission, a quota or a full store refuses the write. The subscription's own requests report
// every other failure.
func Create(ctx context.Context, c *sdk.Client, prefix, name string) bool {
	key := Key(prefix, name)
	created, _ := outcome.Retry(ctx, func() (bool, error) {
		p, valid, err := findOldest(ctx, c, prefix)
		if err != nil {
			return false, err
		}
		r, err := c.Txn(ctx, sdk.Txn{
			If:   append(valid, sdk.CmpCreate(key, "=", 0)),
			Then: []sdk.Op{sdk.OpPut(key, cursorvalue.Value{Position: p}.Encode())},
		})
		return r.Succeeded, err
	})
	return created
}

// sampleSize is the number of keys that must look like messages before a cursor is put beside them.
const sampleSize = 32

// findOldest returns the position before the oldest retained message, and the conditions under
// which that position precedes all retained messages.
func findOldest(
	ctx context.Context, c *sdk.Client, prefix string,
) (p cursorvalue.Position, valid []sdk.Cmp, err error) {
	log := prefix + "log/"
	r, err := c.Txn(ctx, sdk.Txn{Then: []sdk.Op{
		sdk.OpGet(prefix + "tail"),
		sdk.OpGet(log, sdk.WithPrefix(), sdk.WithKeysOnly(), sdk.WithLimit(sampleSize)),
	}})
	if err != nil {
		return p, nil, err
	}

	var tail struct{ Seq int64 }
	if kv, ok := r.Results[0].Get.First(); ok {
		if err := json.Unmarshal(kv.Value, &tail); err != nil {
			return p, nil, err
		}
	}

	p = cursorvalue.Position{Seq: tail.Seq, Revision: r.Header.Revision}
	for i, kv := range r.Results[1].Get.KVs {
		var seq int64
		if _, err := fmt.Sscanf(kv.Key[len(log):], "%16x-", &seq); err != nil {
			return p, nil, err
		}
		if i == 0 {
			p = cursorvalue.Position{Seq: seq - 1, Revision: kv.CreateRevision - 1}
			// Undoing a trim gives the oldest messages the newest revisions. A subscription that
			// watched from there would miss the other messages.
			valid = []sdk.Cmp{sdk.CmpCreate(log, ">", p.Revision).WithPrefix()}
		}
	}
	return p, valid, nil
}
