package settings

import (
	"context"
	"errors"
	"fmt"
	"strconv"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/musterhq/muster/core/api/v3rpc"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/base/parse"
	"github.com/musterhq/muster/internal/files/yamlfile"
	"github.com/musterhq/muster/internal/protocol/musterpb"
)

var noLimits = machine.Amount{Bytes: machine.Unlimited, Keys: machine.Unlimited}

// ParseLimit parses the value of a quota's limit, which is "bytes" or "keys". Its error is the remedy.
func ParseLimit(limit, value string) (int64, error) {
	if value == "unlimited" {
		return machine.Unlimited, nil
	}

	read, example := parse.Size, "a size such as 100MiB"
	if limit == "keys" {
		read, example = parseCount, "a whole number such as 100000"
	}
	n, err := read(value)
	if err != nil || n < 0 {
		return 0, fmt.Errorf("specify %s, or unlimited", example)
	}
	return n, nil
}

func parseCount(s string) (int64, error) {
	digits, err := parse.Count(s)
	if err != nil {
		return 0, err
	}
	return strconv.ParseInt(digits, 10, 64)
}

func parseQuota(entry yamlfile.Field) (_ string, limits machine.Amount, errs error) {
	if entry.Kind != yamlfile.Section {
		return entry.Name, limits, errNotSection
	}

	limits = noLimits
	for _, f := range entry.Fields {
		to := map[string]*int64{"bytes": &limits.Bytes, "keys": &limits.Keys}[f.Name]
		switch n, err := ParseLimit(f.Name, f.Text); {
		case to == nil:
			errs = errors.Join(errs, fieldError(f, "unknown field", "valid fields are bytes, keys"))
		case err != nil:
			errs = errors.Join(errs, fieldError(f, fmt.Sprintf("invalid value %.60q", f.Text), err.Error()))
		default:
			*to = n
		}
	}
	return entry.Name, limits, errs
}

func printQuota(limits machine.Amount) string { return describeQuota(limits).block() }

func describeQuota(limits machine.Amount) (f fields) {
	if n, unit := limits.Bytes, ""; n != machine.Unlimited {
		for _, next := range []string{"KiB", "MiB", "GiB"} {
			if n > 0 && n%1024 == 0 {
				n, unit = n/1024, next
			}
		}
		f.add("bytes", fmt.Sprint(n)+unit)
	}
	if limits.Keys != machine.Unlimited {
		f.add("keys", fmt.Sprint(limits.Keys))
	}
	return f
}

// CompareQuota returns the effect of setting limits, which may be machine.Unchanged.
func CompareQuota(stored machine.Amount, exists bool, limits machine.Amount) Difference {
	if !exists {
		stored = noLimits
	}
	if limits.Bytes == machine.Unchanged {
		limits.Bytes = stored.Bytes
	}
	if limits.Keys == machine.Unchanged {
		limits.Keys = stored.Keys
	}
	return Compare(exists, describeQuota(stored), describeQuota(limits))
}

func (c Cluster) quota() musterpb.QuotaClient { return musterpb.NewQuotaClient(c.Client.Conn()) }

func (c Cluster) readQuotas(ctx context.Context, s *state) error {
	var trailer metadata.MD
	r, err := call(ctx, c, c.quota().QuotaList, new(emptypb.Empty), grpc.Trailer(&trailer))
	if err == nil && len(trailer.Get(v3rpc.AllQuotasKey)) == 0 {
		// The list is partial, or a proxy has dropped the trailer. Those who get all quotas are those
		// who may list users.
		_, err = call(ctx, c, c.auth().UserList, &pb.AuthUserListRequest{})
	}
	s.quotas = map[string]machine.Amount{}
	for _, q := range r.GetQuotas() {
		s.quotas[string(q.GetPrefix())] = machine.Amount{Bytes: q.GetLimitBytes(), Keys: q.GetLimitKeys()}
	}
	return err
}

func (p *planner) planQuotas() {
	var remaining []machine.PrefixQuota
	for _, prefix := range sortedKeys(p.have.quotas) {
		o := object{Quotas, prefix}
		if _, listed := p.want.quotas[prefix]; listed || !p.prune(o.deletion(describeQuota(p.have.quotas[prefix]))) {
			remaining = append(remaining, machine.PrefixQuota{Prefix: prefix})
			continue
		}
		p.addStep(removeQuotas, o, func(ctx context.Context) error {
			_, err := p.quota().QuotaRemove(ctx, &musterpb.PrefixQuota{Prefix: []byte(prefix)})
			return ignore(err, machine.ErrQuotaNotFound.Error())
		})
	}

	var listed []machine.PrefixQuota
	for _, prefix := range sortedKeys(p.want.quotas) {
		o, want := object{Quotas, prefix}, p.want.quotas[prefix]
		var err error
		if listed, err = machine.TryQuota(listed, prefix, want); err != nil {
			p.reject(o, err)
		} else if remaining, err = machine.TryQuota(remaining, prefix, want); err != nil {
			p.refusef("line %d: %v, which --prune does", p.want.lines[o], err)
		}

		have, exists := p.have.quotas[prefix]
		if !p.change(o, CompareQuota(have, exists, want)) {
			continue
		}
		p.addStep(setQuotas, o, func(ctx context.Context) error {
			q := &musterpb.PrefixQuota{Prefix: []byte(prefix), LimitBytes: want.Bytes, LimitKeys: want.Keys}
			_, err := p.quota().QuotaSet(ctx, q)
			return err
		})
	}
}
