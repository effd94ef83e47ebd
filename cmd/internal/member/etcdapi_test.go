package member

import (
	"context"
	"flag"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/musterhq/muster/core/ops"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/recipes/rpc/v3electionpb"
	"github.com/musterhq/muster/recipes/rpc/v3lockpb"
)

var rewrite = flag.Bool("write", false, "regenerate docs/reference/etcd-api.md")

const (
	apiPage = "../../../docs/reference/etcd-api.md"
	// etcdMetrics is the file that lists etcd's metric names. `make differential-record` writes it.
	etcdMetrics = "testdata/etcd-3.7.3-metrics.txt"
)

// compared returns the differences from etcd that the differential tests allow. It maps each
// difference to the call or field that it affects, or to "" if the difference is general. The
// doc.go file of those tests describes the differences.
func compared() map[string]string {
	return map[string]string{
		"text of malformed messages":          "",
		"the size limit is the request's own": "",
		"declared codes":                      "",
		"keys_only leaves out values alone":   "RangeRequest.keys_only",
		"sorted before it is cut":             "RangeRequest.sort_target",
		"a stream is never sorted":            "KV.RangeStream",
		"hash of a negative revision":         "HashKVRequest.revision",
		"hashes from before a compaction":     "HashKVResponse.hash",
	}
}

// apart returns the differences from etcd that the differential tests do not cover.
func apart() map[string]string {
	return map[string]string{
		"Cluster.MemberUpdate":   "Rejects URLs that no member could dial, as MemberAdd does.",
		"Maintenance.Defragment": "Returns immediately, because Muster needs no defragmentation.",
		"Maintenance.Downgrade":  "Validates the target version as etcd does, but never starts a downgrade, because etcd cannot read Muster's data directory. Restore a snapshot into etcd instead.",

		"AuthUserAddRequest.password":                  "An empty password disables password login for the user. etcd accepts an empty password at login.",
		"AuthUserChangePasswordRequest.hashedPassword": "Rejected. The member that receives the request hashes the password.",

		"CompactionRequest.physical":   "The call returns once the compaction takes effect, without waiting for memory to be freed.",
		"HashResponse.hash":            "The hash is equal on all members, but differs from the hash that etcd computes from its database file.",
		"SnapshotResponse.version":     "Reports 3.7.0. The snapshot file records 3.6.0, the first etcd release that reads this version; the file layout has not changed since.",
		"StatusResponse.dbSize":        "The size of the stored data, including history that has not been compacted. Muster has no database file.",
		"StatusResponse.dbSizeInUse":   "Equal to dbSize, so it includes history too.",
		"StatusResponse.downgradeInfo": "Always reports that no downgrade is in progress.",

		"etcd_disk_backend_commit_duration_seconds":   "Measures each sync of a checkpoint file.",
		"etcd_disk_backend_snapshot_duration_seconds": "Measures the time to write a whole checkpoint.",
		"etcd_mvcc_db_total_size_in_bytes":            "Same as StatusResponse.dbSize.",
		"etcd_mvcc_db_total_size_in_use_in_bytes":     "Same as StatusResponse.dbSizeInUse.",
	}
}

// absent returns the metrics that only etcd has. Metrics that Muster always reports as zero are
// explained in core/ops instead.
func absent() map[string]string {
	const (
		snapshots = "checkpoint transfers between members are not counted"
		store     = "v2 keys are stored and counted as ordinary keys"
	)
	return map[string]string{
		"etcd_debugging_server_alarms":                         "use the Alarm call to list alarms",
		"etcd_debugging_store_reads_total":                     store,
		"etcd_debugging_store_writes_total":                    store,
		"etcd_network_disconnected_peers_total":                "a peer is disconnected if it is missing from etcd_network_active_peers",
		"etcd_network_peer_received_failures_total":            "the sender counts failures in etcd_network_peer_sent_failures_total",
		"etcd_network_server_stream_failures_total":            "grpc_server_handled_total counts streams by their final status",
		"etcd_network_snapshot_receive_failures":               snapshots,
		"etcd_network_snapshot_receive_inflights_total":        snapshots,
		"etcd_network_snapshot_receive_success":                snapshots,
		"etcd_network_snapshot_receive_total_duration_seconds": snapshots,
		"etcd_network_snapshot_send_failures":                  snapshots,
		"etcd_network_snapshot_send_inflights_total":           snapshots,
		"etcd_network_snapshot_send_success":                   snapshots,
		"etcd_network_snapshot_send_total_duration_seconds":    snapshots,
	}
}

// TestThePageOfEtcdsAPIIsTrue checks a running member against etcd's descriptors and metrics, and
// checks that docs/reference/etcd-api.md is up to date. Pass -write to regenerate that page.
func TestThePageOfEtcdsAPIIsTrue(t *testing.T) {
	slot.Parallel(t)
	w, _ := startTestMember(t)
	differ, general, uncompared := differences(t)
	calls, fields := described()
	for _, c := range calls {
		if !w.serves(c) {
			t.Errorf("etcd has %s and this program doesn't serve it", c.FullName())
		}
	}

	var page strings.Builder
	page.WriteString(`# etcd's API

This page lists every call, metric and field of etcd 3.7 and shows where Muster differs. Flags are on [a separate page](etcd-flags.md).
A test generates the page from a running member and etcd's protobuf descriptors.
` + "`make differential`" + ` sends the same requests to both servers and compares the responses.

## Locks and elections

A lock or election whose name ends in a slash also
[waits for the name without it](recipes.md#names-that-end-in-a-slash).

## General differences

`)
	list(&page, general)
	page.WriteString("\nThe following cases are not compared, because they crash etcd, depend on timing or differ by design:\n\n")
	list(&page, uncompared)
	section(&page, "Calls", names(calls), differ).names(&page)
	section(&page, "Metrics", w.metricNames(differ), differ).names(&page)
	section(&page, "Fields", names(fields), differ).count(&page)
	for name := range differ {
		t.Errorf("etcd has no %s, so nothing can differ", name)
	}

	if *rewrite {
		if err := os.WriteFile(apiPage, []byte(page.String()), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	has, err := os.ReadFile(apiPage)
	if err != nil {
		t.Fatal(err)
	}
	if string(has) != page.String() {
		t.Errorf("docs/reference/etcd-api.md is out of date: run `go test ./cmd/internal/member -run APIIsTrue -write`")
	}
}

// differences returns three collections: the differences from etcd, keyed by call, field or metric;
// the general differences; and the cases that the differential tests do not compare. It reads most
// of them from the doc.go file of those tests.
func differences(t *testing.T) (differ map[string]string, general, uncompared []string) {
	t.Helper()
	doc, err := os.ReadFile("../../../internal/test/differential/doc.go")
	if err != nil {
		t.Fatal(err)
	}
	_, text, _ := strings.Cut(string(doc), "# Known differences")
	text, rest, _ := strings.Cut(text, "// Not compared")
	inOneLine := func(s string) string { return regexp.MustCompile(`\n//\s+`).ReplaceAllString(s, " ") }

	differ, of := apart(), compared()
	for _, m := range regexp.MustCompile(`(?m)^//\t(\S.*?)  +(.*(?:\n//\t  .*)*)`).FindAllStringSubmatch(text, -1) {
		name, reason := m[1], inOneLine(m[2])
		switch field, ok := of[name]; {
		case !ok:
			t.Errorf("%q is not on the page: add it to compared", name)
		case field == "":
			general = append(general, reason)
		default:
			differ[field] = reason
		}
		delete(of, name)
	}
	for name := range of {
		t.Errorf("the differential tests' doc.go does not describe %q", name)
	}
	for _, m := range regexp.MustCompile(`(?m)^//   - (.*(?:\n//     .*)*)$`).FindAllStringSubmatch(rest, -1) {
		uncompared = append(uncompared, inOneLine(m[1]))
	}
	return differ, general, uncompared
}

// described returns the methods in etcd's protobuf descriptors, and the fields of all messages that
// those methods use.
func described() (calls []protoreflect.MethodDescriptor, fields []protoreflect.FieldDescriptor) {
	seen := map[protoreflect.FullName]bool{}
	var visit func(protoreflect.MessageDescriptor)
	visit = func(m protoreflect.MessageDescriptor) {
		if m == nil || seen[m.FullName()] {
			return
		}
		seen[m.FullName()] = true
		for i := range m.Fields().Len() {
			fields = append(fields, m.Fields().Get(i))
			visit(m.Fields().Get(i).Message())
		}
	}
	for _, file := range []protoreflect.FileDescriptor{
		pb.File_rpc_proto, v3lockpb.File_v3lock_proto, v3electionpb.File_v3election_proto, healthpb.File_grpc_health_v1_health_proto,
	} {
		for i := range file.Services().Len() {
			methods := file.Services().Get(i).Methods()
			for j := range methods.Len() {
				calls = append(calls, methods.Get(j))
				visit(methods.Get(j).Input())
				visit(methods.Get(j).Output())
			}
		}
	}
	return calls, fields
}

// names returns the qualified names of calls or fields, such as KV.Range.
func names[D protoreflect.Descriptor](all []D) (names []string) {
	for _, d := range all {
		names = append(names, fmt.Sprintf("%s.%s", d.Parent().Name(), d.Name()))
	}
	return names
}

// serves reports whether the member implements call. A call that blocks counts as implemented.
func (w *testMember) serves(call protoreflect.MethodDescriptor) bool {
	w.Helper()
	ctx, cancel := context.WithTimeout(w.Context(), time.Second)
	defer cancel()
	s, err := w.client.ActiveConnection().NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true},
		fmt.Sprintf("/%s/%s", call.Parent().FullName(), call.Name()))
	if err != nil {
		w.Fatal(err)
	}
	_, _ = s.SendMsg(new(emptypb.Empty)), s.CloseSend() // RecvMsg reports any error
	return status.Code(s.RecvMsg(new(emptypb.Empty))) != codes.Unimplemented
}

// metricNames returns etcd's metric names. If Muster lacks a metric or always reports it as zero,
// metricNames also adds that metric to the map "differ".
func (w *testMember) metricNames(differ map[string]string) []string {
	w.Helper()
	recorded, err := os.ReadFile(etcdMetrics)
	if err != nil {
		w.Fatal(err)
	}
	here := map[string]bool{}
	declared := make(chan *prometheus.Desc)
	go func() {
		w.metrics.Describe(declared)
		close(declared)
	}()
	for d := range declared {
		here[regexp.MustCompile(`fqName: "([^"]+)"`).FindStringSubmatch(d.String())[1]] = true
	}
	for name, why := range ops.Placeholders() {
		differ[name] = "always 0: " + why
	}
	names := strings.Fields(string(recorded))
	for _, name := range names {
		why, missing := absent()[name]
		if missing == here[name] {
			w.Errorf("%s: declared here: %t, with a reason why not: %t", name, here[name], missing)
		}
		if missing {
			differ[name] = "missing: " + why
		}
	}
	return names
}

func list(page *strings.Builder, items []string) {
	for _, item := range items {
		fmt.Fprintf(page, "- %s\n", item)
	}
}

// section writes a table of the names that have an entry in the map "differ", and removes those
// entries from the map. It returns the other names, grouped by service, message or metric prefix.
func section(page *strings.Builder, title string, all []string, differ map[string]string) (same groups) {
	fmt.Fprintf(page, "\n## %s\n\n| Differs from etcd | Behaviour in Muster |\n|---|---|\n", title)
	var byReason groups
	for _, name := range all {
		owner, own, ok := strings.Cut(name, ".")
		if !ok {
			// a name without a dot is a metric; group it by its prefix.
			owner, own = regexp.MustCompile(`^(etcd_)?[a-z]+`).FindString(name), name
		}
		if why, ok := differ[name]; ok {
			byReason.add(why, name)
			delete(differ, name)
		} else {
			same.add(owner, own)
		}
	}
	for _, why := range byReason.order {
		fmt.Fprintf(page, "| `%s` | %s |\n", strings.Join(byReason.of[why], "`, `"), why)
	}
	return same
}

// groups holds lists of names, in the order in which each group was first added.
type groups struct {
	order []string
	of    map[string][]string
}

func (g *groups) add(to, name string) {
	if g.of == nil {
		g.of = map[string][]string{}
	}
	if g.of[to] == nil {
		g.order = append(g.order, to)
	}
	g.of[to] = append(g.of[to], name)
}

func (g groups) names(page *strings.Builder) {
	page.WriteString("\n| Same as in etcd | Names |\n|---|---|\n")
	for _, owner := range g.order {
		fmt.Fprintf(page, "| %s | `%s` |\n", owner, strings.Join(g.of[owner], "`, `"))
	}
}

// count writes only the number of names, for lists that are too long to print.
func (g groups) count(page *strings.Builder) {
	n := 0
	for _, fields := range g.of {
		n += len(fields)
	}
	fmt.Fprintf(page, "\nThe other %d fields behave as in etcd.\n", n)
}
