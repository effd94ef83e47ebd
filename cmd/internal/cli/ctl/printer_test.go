package ctl

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func printed(t *testing.T, format string, r result) string {
	t.Helper()
	var b bytes.Buffer
	err := checkFormat(format, r)
	if err == nil {
		err = newText(&b, false).print(format, r)
	}
	if err != nil {
		t.Fatal(err)
	}
	return b.String()
}

// The expected tables come from etcdctl 3.7.3.
func TestTablesMatchEtcdctl(t *testing.T) {
	for _, c := range []struct {
		r    result
		want string
	}{
		{membersResult{&pb.MemberListResponse{Members: []*pb.Member{{
			ID: 0x2bc21162cab8eb93, Name: "default", PeerURLs: []string{"http://127.0.0.1:24791"}, ClientURLs: []string{"http://127.0.0.1:24790"},
		}}}}, `
┌──────────────────┬─────────┬─────────┬────────────────────────┬────────────────────────┬────────────┐
│        ID        │ STATUS  │  NAME   │       PEER ADDRS       │      CLIENT ADDRS      │ IS LEARNER │
├──────────────────┼─────────┼─────────┼────────────────────────┼────────────────────────┼────────────┤
│ 2bc21162cab8eb93 │ started │ default │ http://127.0.0.1:24791 │ http://127.0.0.1:24790 │      false │
└──────────────────┴─────────┴─────────┴────────────────────────┴────────────────────────┴────────────┘
`},
		{healthResult{
			{Endpoint: "127.0.0.1:24790", Health: true, Took: "5.808099ms"},
			{Endpoint: "127.0.0.1:1", Took: "1.000490472s", Error: "context deadline exceeded"},
		}, `
┌─────────────────┬────────┬──────────────┬───────────────────────────┐
│    ENDPOINT     │ HEALTH │     TOOK     │           ERROR           │
├─────────────────┼────────┼──────────────┼───────────────────────────┤
│ 127.0.0.1:24790 │   true │   5.808099ms │                           │
│     127.0.0.1:1 │  false │ 1.000490472s │ context deadline exceeded │
└─────────────────┴────────┴──────────────┴───────────────────────────┘
`},
		{statusResult{{"127.0.0.1:24790", &pb.StatusResponse{
			Header: &pb.ResponseHeader{MemberId: 0x2bc21162cab8eb93}, Leader: 0x2bc21162cab8eb93, Version: "3.7.3", StorageVersion: "3.7.0",
			DbSize: 60, DbSizeInUse: 60, DbSizeQuota: 2 << 30, RaftTerm: 2, RaftIndex: 5, RaftAppliedIndex: 5,
		}}}, `
┌─────────────────┬──────────────────┬─────────┬─────────────────┬─────────┬────────┬───────────────────────┬────────┬───────────┬────────────┬───────────┬────────────┬────────────────────┬────────┬──────────────────────────┬───────────────────┐
│    ENDPOINT     │        ID        │ VERSION │ STORAGE VERSION │ DB SIZE │ IN USE │ PERCENTAGE NOT IN USE │ QUOTA  │ IS LEADER │ IS LEARNER │ RAFT TERM │ RAFT INDEX │ RAFT APPLIED INDEX │ ERRORS │ DOWNGRADE TARGET VERSION │ DOWNGRADE ENABLED │
├─────────────────┼──────────────────┼─────────┼─────────────────┼─────────┼────────┼───────────────────────┼────────┼───────────┼────────────┼───────────┼────────────┼────────────────────┼────────┼──────────────────────────┼───────────────────┤
│ 127.0.0.1:24790 │ 2bc21162cab8eb93 │   3.7.3 │           3.7.0 │    60 B │   60 B │                    0% │ 2.1 GB │      true │      false │         2 │          5 │                  5 │        │                          │             false │
└─────────────────┴──────────────────┴─────────┴─────────────────┴─────────┴────────┴───────────────────────┴────────┴───────────┴────────────┴───────────┴────────────┴────────────────────┴────────┴──────────────────────────┴───────────────────┘
`},
		{statusResult{}, `
┌──────────┬────┬─────────┬─────────────────┬─────────┬────────┬───────────────────────┬───────┬───────────┬────────────┬───────────┬────────────┬────────────────────┬────────┬──────────────────────────┬───────────────────┐
│ ENDPOINT │ ID │ VERSION │ STORAGE VERSION │ DB SIZE │ IN USE │ PERCENTAGE NOT IN USE │ QUOTA │ IS LEADER │ IS LEARNER │ RAFT TERM │ RAFT INDEX │ RAFT APPLIED INDEX │ ERRORS │ DOWNGRADE TARGET VERSION │ DOWNGRADE ENABLED │
└──────────┴────┴─────────┴─────────────────┴─────────┴────────┴───────────────────────┴───────┴───────────┴────────────┴───────────┴────────────┴────────────────────┴────────┴──────────────────────────┴───────────────────┘
`},
	} {
		if got := printed(t, "table", c.r); got != c.want[1:] {
			t.Errorf("got\n%swant%s", got, c.want)
		}
	}
	if got := printed(t, "json", statusResult(nil)); got != "null\n" {
		t.Errorf("an empty status list is %q in JSON; want null, as in etcdctl", got)
	}
}

func TestProtobufIsTheWholeMessage(t *testing.T) {
	sent := &pb.LeaseGrantResponse{Header: &pb.ResponseHeader{Revision: 7}, ID: 5, TTL: 60}
	got := &pb.LeaseGrantResponse{}
	if err := proto.Unmarshal([]byte(printed(t, "protobuf", grantResult{sent})), got); err != nil || !proto.Equal(got, sent) {
		t.Errorf("read back as %v, %v", got, err)
	}
}

// The expected sizes come from the library that etcdctl uses.
func TestSizesMatchEtcdctl(t *testing.T) {
	for n, want := range map[int64]string{
		0: "0 B", 9: "9 B", 10: "10 B", 999: "999 B", 1000: "1.0 kB", 1234: "1.2 kB", 9949: "9.9 kB", 9950: "10 kB", 20480: "20 kB",
		82854982: "83 MB", 2 << 30: "2.1 GB", 8 << 30: "8.6 GB",
	} {
		if got := phrase.Bytes(n); got != want {
			t.Errorf("phrase.Bytes(%d) = %q, want %q", n, got, want)
		}
	}
}

func TestLinesAreSplitIntoWords(t *testing.T) {
	for line, want := range map[string][]string{
		``:                               nil,
		`  put  key1   value `:           {"put", "key1", "value"},
		`put key1 "overwrote \"it\"\n"`:  {"put", "key1", "overwrote \"it\"\n"},
		`put 'a "b" \n' x`:               {"put", `a "b" \n`, "x"},
		`get --sort-by="KEY" a`:          {"get", `--sort-by="KEY"`, "a"},
		"watch\tfoo -- echo \"\"\r":      {"watch", "foo", "--", "echo", ""},
		"put `raw` is a word of its own": {"put", "`raw`", "is", "a", "word", "of", "its", "own"},
	} {
		if got, err := splitWords(line); err != nil || !slices.Equal(got, want) {
			t.Errorf("%s: got %q, %v; want %q", line, got, err, want)
		}
	}
	for _, line := range []string{`put "a`, `put 'a`, `put "\q"`} {
		if got, err := splitWords(line); err == nil {
			t.Errorf("%s: got %q, want an error", line, got)
		}
	}
}

func TestPrefixesEndBeforeTheNextKey(t *testing.T) {
	for prefix, want := range map[string]string{"a": "b", "a\xff": "b", "\xff\xff": "\x00", "a/": "a0"} {
		if got := string(prefixEnd([]byte(prefix))); got != want {
			t.Errorf("prefixEnd(%q) = %q, want %q", prefix, got, want)
		}
	}
}

// FuzzTransactionLines checks that every parsed comparison or request is complete, and that
// comparisons survive a round trip.
func FuzzTransactionLines(f *testing.F) {
	f.Add(`mod("k") > "0"`)
	f.Add(`put k "v" --lease 1f`)
	f.Add(`value("a")`)
	f.Add(`lease("\xff") != "-1f"`)
	f.Fuzz(func(t *testing.T, line string) {
		if c, err := parseCompare(line); err == nil {
			again, err := parseCompare(compareLine(t, c))
			if err != nil || !proto.Equal(c, again) {
				t.Errorf("%q parses as %v, formats as %s and parses again as %v, %v", line, c, compareLine(t, c), again, err)
			}
		}
		del := func(o *delFlags, args []string) (*pb.RequestOp, error) { return o.operation(args, false) }
		if r, err := parseRequest(line, del); err == nil && r.GetRequest() == nil {
			t.Errorf("%q makes an empty request", line)
		}
	})
}

func compareLine(t *testing.T, c *pb.Compare) string {
	t.Helper()
	var target, operand string
	switch u := c.GetTargetUnion().(type) {
	case *pb.Compare_Version:
		target, operand = "ver", strconv.FormatInt(u.Version, 10)
	case *pb.Compare_CreateRevision:
		target, operand = "c", strconv.FormatInt(u.CreateRevision, 10)
	case *pb.Compare_ModRevision:
		target, operand = "m", strconv.FormatInt(u.ModRevision, 10)
	case *pb.Compare_Lease:
		target, operand = "lease", strconv.FormatInt(u.Lease, 16)
	case *pb.Compare_Value:
		target, operand = "val", string(u.Value)
	default:
		t.Fatalf("%v has no operand", c)
	}
	result := map[pb.Compare_CompareResult]string{pb.Compare_EQUAL: "=", pb.Compare_NOT_EQUAL: "!=", pb.Compare_LESS: "<", pb.Compare_GREATER: ">"}
	return fmt.Sprintf("%s(%q) %s %q", target, c.Key, result[c.Result], operand)
}

// FuzzWords checks that the words of a line survive quoting and splitting.
func FuzzWords(f *testing.F) {
	f.Add(`put 'a "b" \n' "\x00\u00e9" x`)
	f.Add("watch\tfoo -- echo \"\"\r")
	f.Add(`get --sort-by="KEY" a"b`)
	f.Fuzz(func(t *testing.T, line string) {
		words, err := splitWords(line)
		if err != nil {
			return
		}
		var quoted []string
		for _, w := range words {
			quoted = append(quoted, strconv.Quote(w))
		}
		again, err := splitWords(strings.Join(quoted, " "))
		if err != nil || !slices.Equal(again, words) {
			t.Errorf("%q has the words %q, which in quotes are %q, %v", line, words, again, err)
		}
	})
}

// Any client that registers a service or names a member controls text that is shown on an
// operator's terminal.
func TestAllFormatsEscapeUserText(t *testing.T) {
	say := func(s string) []result {
		kv := &mvccpb.KeyValue{Key: []byte(s), Value: []byte(s)}
		instance := instanceLine{
			ID: s, Status: s, Node: s, Endpoints: []string{s}, Reason: s, Health: &registry.Health{Reason: s},
		}
		return []result{
			membersResult{&pb.MemberListResponse{Members: []*pb.Member{{ID: 1, Name: s, PeerURLs: []string{s}, ClientURLs: []string{s}}}}},
			healthResult{{Endpoint: s, Error: s, Took: "1s"}, {Endpoint: s, Took: "1s"}},
			statusResult{{s, &pb.StatusResponse{Errors: []string{s}, Version: s}}},
			servicesResult{Services: []serviceLine{{Namespace: s, Name: s, Waiting: s}}},
			serviceResult{Namespace: s, Name: s, Instances: []instanceLine{instance}},
			changesResult{[]changeLine{{s, s}}},
			groupResult{Members: []groupMember{{Value: s, Key: s}}},
			groupChange{joined: []groupMember{{Value: s, Key: s}}, left: []groupMember{{Value: s, Key: s}}},
			entriesResult{[]itemLine{{ID: s, Value: []byte(s), Reason: s}}},
			queuedResult{[]string{s}},
			nodesResult{Nodes: []nodeLine{{Name: s}}},
			diagnosis{Findings: []finding{{Problem: s, Remedy: s}}},
			roleResult{&pb.AuthRoleGetResponse{Perm: []*authpb.Permission{{Key: []byte(s), RangeEnd: []byte(s + "x")}}}, s},
			nameList("Users", (*pb.AuthUserListResponse).GetUsers)(&pb.AuthUserListResponse{Users: []string{s, s}}),
			confirmation[*pb.AuthUserAddResponse](s)(&pb.AuthUserAddResponse{}),
			timeToLiveResult{&pb.LeaseTimeToLiveResponse{TTL: 1, Keys: [][]byte{kv.Key}}, true},
		}
	}
	nasty := say("x\x1b]0;title\a\x1b[2K\r\nw2, PASSING\t\u009b2J\u202e\x7f")
	for i, harmless := range say("x") {
		for _, format := range []string{"simple", "fields", "table", "json"} {
			if checkFormat(format, harmless) != nil {
				continue
			}
			out := printed(t, format, nasty[i])
			if termescape.Lines(out) != out || strings.Contains(out, "\t") && format != "simple" {
				t.Errorf("%T as %s writes control characters: %q", harmless, format, out)
			}
			if got, want := strings.Count(out, "\n"), strings.Count(printed(t, format, harmless), "\n"); got != want {
				t.Errorf("%T as %s has %d lines in place of %d: %s", harmless, format, got, want, out)
			}
		}
	}
}

// Scripts need the raw bytes, which etcdctl prints too.
func TestKeysAndValuesAreRawUnlessATerminalShowsThem(t *testing.T) {
	kv := &mvccpb.KeyValue{Key: []byte("k\n\x1b"), Value: []byte("a: 1\n\tb: \x1b[2J\xff")}
	r := getResult{RangeResponse: &pb.RangeResponse{Kvs: []*mvccpb.KeyValue{kv}}}
	if out := printed(t, "simple", r); out != "k\n\x1b\na: 1\n\tb: \x1b[2J\xff\n" {
		t.Errorf("a pipe gets %q", out)
	}
	var b bytes.Buffer
	if err := (&text{w: &b, terminal: true}).print("simple", r); err != nil || b.String() != "k\\n\\x1b\na: 1\n\tb: \\x1b[2J\\xff\n" {
		t.Errorf("a terminal gets %q, %v", b.String(), err)
	}
}

func TestAnErrorIsOneLineOfText(t *testing.T) {
	slot.Parallel(t)
	addr := echo(t, grpc.UnaryInterceptor(func(context.Context, any, *grpc.UnaryServerInfo, grpc.UnaryHandler) (any, error) {
		return nil, status.Error(codes.FailedPrecondition, "x\x1b[2J\nError: y\u202e")
	}))
	o := runToEnd(t, "", "get", "k", "--endpoints", addr)
	if first, _, _ := strings.Cut(o.stderr, "\n"); termescape.Lines(o.stderr) != o.stderr || !strings.Contains(first, "y") {
		t.Errorf("%+v", o)
	}
}
