package golden

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/sdk"
)

// Write executes one of the steps that all transcripts share, and returns the revision of the
// write, if any. The value "-" deletes the key. A name with a prefix such as "eu:" refers to the
// local replica of that data centre. The steps are:
//
//	inst web.shop/a 10.0.0.1:53/dns/udp node=h1 zone=z tags=x,y lease=7 {"weight":5}
//	inst web/b        an instance without endpoints is a worker
//	health web/a CRITICAL no disk
//	ovr web/a {"admin":"drain"}
//	svc web {"dns_ttl":7}
//	key dc/name us    relative to /muster/v1/, unless it begins with a slash
//	heard eu 50s      time since the last contact with eu, or "never"; an error text may follow
//	sleep 10s
func Write(t *testing.T, c *sdk.Client, step string) int64 {
	t.Helper()
	defer synctest.Wait()
	verb, rest, _ := strings.Cut(step, " ")
	name, value, _ := strings.Cut(rest, " ")
	must := func(err error) {
		if err != nil {
			t.Fatalf("%s: %v", step, err)
		}
	}
	if verb == "sleep" {
		d, err := time.ParseDuration(name)
		must(err)
		time.Sleep(d)
		return 0
	}
	op := sdk.OpDelete(keyOf(verb, name))
	if value != "-" {
		data, lease, err := valueOf(verb, value)
		must(err)
		if lease != 0 {
			// the lease may already exist
			_, _ = c.Grant(t.Context(), time.Hour, sdk.WithLeaseID(lease))
		}
		op = sdk.OpPut(keyOf(verb, name), data, sdk.WithLease(lease))
	}
	r, err := c.Txn(t.Context(), sdk.Txn{Then: []sdk.Op{op}})
	must(err)
	return r.Header.Revision
}

func keyOf(verb, name string) string {
	switch dc, remoteName, linked := strings.Cut(name, ":"); {
	case linked:
		return linkstate.Key(dc, keyOf(verb, remoteName))
	case verb == "heard":
		return linkstate.CursorKey(name)
	case strings.HasPrefix(name, "/"):
		return name
	case verb == "key":
		return registry.Prefix + name
	}
	service, id, _ := strings.Cut(name, "/")
	svc, ns, _ := strings.Cut(service, ".")
	return registry.Prefix + strings.TrimSuffix(verb+"/"+cmp.Or(ns, registry.DefaultNamespace)+"/"+svc+"/"+id, "/")
}

func valueOf(verb, value string) (data []byte, lease int64, err error) {
	switch first, rest, _ := strings.Cut(value, " "); verb {
	case "inst":
		return instance(value)
	case "health":
		return fmt.Appendf(nil, `{"status":%q,"reason":%q}`, first, rest), 0, nil
	case "heard":
		if first == "never" {
			return linkstate.Cursor{Error: rest}.Encode(), 0, nil
		}
		ago, err := time.ParseDuration(first)
		return linkstate.Cursor{Heard: time.Now().Add(-ago), Source: linkstate.Identity{Revision: 77}, Error: rest}.Encode(), 0, err
	case "ovr", "svc", "key":
		return []byte(value), 0, nil
	}
	return nil, 0, fmt.Errorf("unknown step %q", verb)
}

func instance(value string) (data []byte, lease int64, err error) {
	words, more, _ := strings.Cut(value, "{")
	fields := map[string]any{"endpoints": "none"}
	var endpoints []any
	for word := range strings.FieldsSeq(words) {
		switch name, v, _ := strings.Cut(word, "="); name {
		case "lease":
			lease, err = strconv.ParseInt(v, 16, 64)
		case "node":
			fields[name] = v
		case "tags":
			fields[name] = strings.Split(v, ",")
		case "zone":
			fields["locality"] = map[string]string{name: v}
		default:
			var host, port string
			parts := strings.Split(word+"//", "/")
			host, port, err = net.SplitHostPort(parts[0])
			endpoints = append(endpoints, map[string]any{"addr": host, "port": json.Number(port), "name": parts[1], "proto": parts[2]})
			fields["endpoints"] = endpoints
		}
		if err != nil {
			return nil, 0, err
		}
	}
	if err := json.Unmarshal([]byte("{"+cmp.Or(more, "}")), &fields); err != nil {
		return nil, 0, err
	}
	data, err = json.Marshal(fields)
	return data, lease, err
}
