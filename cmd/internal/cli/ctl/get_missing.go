package ctl

import (
	"context"
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/base/interval"
)

// suggestionTimeout bounds the request behind a suggestion, which the user has not asked for.
const suggestionTimeout = time.Second

// isFiltered reports whether req may omit keys that exist.
func isFiltered(req *pb.RangeRequest) bool {
	return max(req.MinCreateRevision, req.MaxCreateRevision, req.MinModRevision, req.MaxModRevision) > 0
}

// describeMissing returns a sentence that says why req has returned no keys. key is the command's
// first argument.
func (o *getFlags) describeMissing(req *pb.RangeRequest, key string) string {
	when := ""
	if req.Revision > 0 {
		when = fmt.Sprintf(" at revision %d", req.Revision)
	}

	switch {
	case isFiltered(req):
		return fmt.Sprintf("No key matches the filters%s.", when)
	case len(req.RangeEnd) == 0:
		return fmt.Sprintf("The key %q does not exist%s.", key, when)
	case o.prefix && key != "":
		return fmt.Sprintf("No key begins with %q%s.", key, when)
	}
	return fmt.Sprintf("There are no keys in that range%s.", when)
}

// suggestPrefix names --prefix if other keys begin with the missing key that req has asked for. It
// prints nothing if it cannot tell, for example because the user may read only that one key.
func (v *invocation) suggestPrefix(ctx context.Context, kv pb.KVClient, req *pb.RangeRequest) {
	if isFiltered(req) { // a count ignores the filters
		return
	}

	ctx, cancel := context.WithTimeout(ctx, suggestionTimeout)
	defer cancel()
	if v.mayNotRead(ctx, interval.Prefix(req.Key)) { // the history would record a refusal
		return
	}
	resp, err := call(ctx, v, kv.Range, &pb.RangeRequest{
		Key: req.Key, RangeEnd: prefixEnd(req.Key), Revision: req.Revision, Serializable: req.Serializable,
		CountOnly: true,
	})

	switch count := resp.GetCount(); {
	case err != nil:
	case count == 1:
		v.notef("1 key begins with %q; add --prefix to read it.\n", string(req.Key))
	case count > 1:
		v.notef("%d keys begin with %q; add --prefix to read them.\n", count, string(req.Key))
	}
}

// mayNotRead reports whether a member says that the connected user may not read all of r. It returns
// false if the server does not say, like etcd.
func (v *invocation) mayNotRead(ctx context.Context, r interval.Range) bool {
	readable, restricted := v.readableKeys(ctx)
	return restricted && !readable.Covers(r)
}

// clientInspector returns an inspector with the login of the open client, so that the user is asked
// for a password only once.
func (v *invocation) clientInspector() (*inspector, error) {
	security, err := v.g.tlsConfig()
	return &inspector{g: v.g, cfg: v.cfg, tls: security}, err
}

// readableKeys returns the keys that the connected user may read, if a member says that those are
// not all.
func (v *invocation) readableKeys(ctx context.Context) (keys interval.Set, restricted bool) {
	in, err := v.clientInspector()
	if err != nil {
		return keys, false
	}
	var me struct{ Readable []struct{ Key, End []byte } }
	if err := in.get(ctx, "whoami", nil, &me); err != nil || me.Readable == nil {
		return keys, false
	}

	var readable []interval.Range
	for _, part := range me.Readable {
		if len(part.End) == 0 {
			readable = append(readable, interval.From(part.Key))
		} else {
			readable = append(readable, interval.Span(part.Key, part.End))
		}
	}
	return interval.Union(readable...), true
}
