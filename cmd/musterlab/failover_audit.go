package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/cmd/internal/bench"
)

// auditMembers checks the writes among calls against the keys of each member.
func auditMembers(ctx context.Context, members []*serverProcess, calls []call) error {
	for _, s := range members {
		versions, err := readVersions(ctx, s)
		if err != nil {
			return fmt.Errorf("read the keys of %s: %w", s.addr, err)
		}
		if wrong := auditWrites(calls, versions); len(wrong) > 0 {
			return fmt.Errorf("the member at %s has %d wrong keys, including:\n  %s",
				s.addr, len(wrong), strings.Join(wrong[:min(len(wrong), 10)], "\n  "))
		}
	}
	return nil
}

// readVersions returns how often each of the clients' keys has been written.
func readVersions(ctx context.Context, s *serverProcess) (map[string]int64, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()

	versions := map[string]int64{}
	request := &pb.RangeRequest{Key: []byte(failoverPrefix), RangeEnd: []byte{0}, KeysOnly: true, Limit: 10000}
	for {
		var page pb.RangeResponse
		if err := bench.CallAll(ctx, s.addr, s.access, bench.NewCall(bench.RangeMethod, request, &page)); err != nil {
			return nil, err
		}
		for _, kv := range page.Kvs {
			versions[string(kv.Key)] = kv.Version
			request.Key = append(kv.Key, 0)
		}
		if !page.More {
			return versions, nil
		}
	}
}

// auditWrites describes each write whose outcome contradicts the version of its key.
func auditWrites(calls []call, versions map[string]int64) (wrong []string) {
	for _, c := range calls {
		switch version := versions[c.Key]; {
		case c.Operation != opWrite:
		case version > 1:
			wrong = append(wrong, fmt.Sprintf("%s was applied %d times", c.Key, version))
		case version == 0 && c.Error == "":
			wrong = append(wrong, c.Key+" was acknowledged, but is missing")
		case version == 1 && c.Error != "" && !c.Unknown:
			wrong = append(wrong, fmt.Sprintf("%s was refused with %q, but is present", c.Key, c.Error))
		}
	}
	return wrong
}
