package ctl

import (
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/sdk/mustertest"
)

func TestHintExplainsLostQuorum(t *testing.T) {
	// This test is serial, because the member must answer within a second.
	cluster := mustertest.Start(t, 2)
	endpoint, client := cluster.Endpoints()[0], cluster.Client()
	conn, err := client.ConnTo(endpoint)
	if err != nil {
		t.Fatal(err)
	}
	deadline, tick := time.After(testTimeout), time.NewTicker(10*time.Millisecond)
	defer tick.Stop()
	for { // a member publishes its client URLs once it is serving
		list, err := pb.NewClusterClient(conn).MemberList(t.Context(), &pb.MemberListRequest{})
		if err == nil && !slices.ContainsFunc(list.Members, func(m *pb.Member) bool { return len(m.ClientURLs) == 0 }) {
			break
		}
		select {
		case <-tick.C:
		case <-deadline:
			t.Fatalf("a member has not published its client URLs: %v, %v", list, err)
		}
	}
	cluster.Kill(1)
	var self uint64
	for {
		st, err := pb.NewMaintenanceClient(conn).Status(t.Context(), &pb.StatusRequest{})
		if err == nil && st.Leader == 0 {
			self = st.Header.MemberId
			break
		}
		select {
		case <-tick.C:
		case <-deadline:
			t.Fatalf("the remaining member still reports a leader: %v, %v", st, err)
		}
	}
	var asked sync.WaitGroup
	defer asked.Wait()
	for _, args := range []string{"put k v", "get k", "member list", "member remove " + strconv.FormatUint(self, 16), "lease list", "txn"} {
		asked.Go(func() {
			in := strings.NewReader("\n\n\n")
			out, errOut := newScreen(), newScreen()
			code := execute(t.Context(), append([]string{"--endpoints", endpoint, "--command-timeout", "1s"}, strings.Fields(args)...), in, out, errOut)
			said := errOut.String()
			if code == 0 || strings.Contains(said, "no member answered") || strings.Contains(said, "(http or https)") {
				t.Errorf("%s: exit code %d, %q; the error must not claim that no member answered", args, code, said)
			}
			for _, want := range []string{"no leader", "more than half", "'endpoint status --cluster'", "'muster ctl doctor' works without a quorum"} {
				if !strings.Contains(said, want) {
					t.Errorf("%s: %q does not say %q", args, said, want)
				}
			}
		})
	}
	// The commands that the hint suggests must work. They read a member's local member list, which
	// needs no quorum.
	for args, want := range map[string]string{
		"endpoint status --cluster": endpoint, "endpoint hashkv --cluster": endpoint, "member list --consistency s": endpoint, "endpoint health": "",
	} {
		asked.Go(func() {
			out, errOut := newScreen(), newScreen()
			code := execute(t.Context(), append([]string{"--endpoints", endpoint, "--command-timeout", "1s"}, strings.Fields(args)...), strings.NewReader(""), out, errOut)
			if !strings.Contains(out.String(), strings.TrimPrefix(want, "http://")) {
				t.Errorf("%s: exit code %d, %q, %q; want %q in it", args, code, out, errOut, want)
			}
			if args == "endpoint health" && !strings.Contains(errOut.String(), "more than half") {
				t.Errorf("%s: %q does not explain the quorum requirement", args, errOut)
			}
		})
	}
}
