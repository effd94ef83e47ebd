package keysync

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
	"google.golang.org/grpc"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/recipes/topic"
	"github.com/musterhq/muster/sdk"
)

var moveAToB = Copy{From: "/a/", To: "/b/", Prefix: true, Move: true}

func (r *rig) copy(o Copy) CopyResult {
	r.t.Helper()
	return must.Have(r.Copy(r.t.Context(), o))(r.t)
}

// renamed returns values with the prefix from replaced by to.
func renamed(values map[string]string, from, to string) map[string]string {
	out := map[string]string{}
	for key, value := range values {
		out[to+strings.TrimPrefix(key, from)] = value
	}
	return out
}

// A dyingConn stands for a process that is killed at one request, before or after it is executed.
type dyingConn struct {
	grpc.ClientConnInterface
	steps int // two for each request
}

var errKilled = errors.New("killed")

func (c *dyingConn) step() error {
	if c.steps--; c.steps < 0 {
		return errKilled
	}
	return nil
}

func (c *dyingConn) Invoke(ctx context.Context, method string, args, reply any, opts ...grpc.CallOption) error {
	if err := c.step(); err != nil {
		return err
	}
	err := c.ClientConnInterface.Invoke(ctx, method, args, reply, opts...)
	if killed := c.step(); killed != nil {
		return killed
	}
	return err
}

func (c *dyingConn) NewStream(
	ctx context.Context, desc *grpc.StreamDesc, method string, opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	if err := c.step(); err != nil {
		return nil, err
	}
	return c.ClientConnInterface.NewStream(ctx, desc, method, opts...)
}

// fillForMove writes a source that needs every kind of transaction, and returns its keys.
func (r *rig) fillForMove() map[string]string {
	r.limit(machine.Settings{MaxTxnOps: 4, MaxRequestBytes: 1000})
	r.clear("/b/")
	for i := range 5 {
		r.put(fmt.Sprint("/a/", i), fmt.Sprint("value ", i))
	}
	r.put("/a/largest", largestValue("/a/largest", 1000))
	r.put("/a/large", largestValue("/a/large", 960))
	r.put("/b/1", "value 1")
	return r.values("/a/", 0)
}

func TestAMoveThatIsKilledAtAnyStepLosesNothingAndCanBeFinished(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		partial := 0
		for steps := 0; ; steps++ {
			want := r.fillForMove()
			_, err := Cluster{Conn: &dyingConn{r.Conn, steps}}.Copy(t.Context(), moveAToB)
			if err != nil && !errors.Is(err, errKilled) {
				t.Fatalf("after %d steps: %v", steps, err)
			}

			left, moved := r.values("/a/", 0), renamed(r.values("/b/", 0), "/b/", "/a/")
			for key, value := range want {
				if left[key] != value && moved[key] != value {
					t.Fatalf("after %d steps, %s is lost", steps, key)
				}
			}
			if len(left) > 0 {
				r.copy(moveAToB)
			}
			r.expect("/", renamed(want, "/a/", "/b/"))

			if len(left) > 0 && len(left) < len(want) {
				partial++
			}
			if err == nil {
				break
			}
		}
		if partial < 10 {
			t.Errorf("only %d moves were killed between their writes", partial)
		}
	})
}

func TestAMoveSurvivesTheLossOfAnyReply(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		for n, lost := 1, true; lost; n++ {
			want := r.fillForMove()
			lost = false
			r.onNthWrite(n, func(send func() error) error {
				lost = true
				if err := send(); err != nil {
					return err
				}
				return sdk.ErrUnknownOutcome
			})
			if res := r.copy(moveAToB); res.Created != 6 || res.Equal != 1 {
				t.Errorf("with reply %d lost, the result is %+v", n, res)
			}
			r.expect("/", renamed(want, "/a/", "/b/"))
		}
	})
}

func TestAMoveKeepsWhatOthersWriteAtAnyStep(t *testing.T) {
	for _, key := range []string{"/a/4", "/a/large", "/a/new", "/b/1", "/b/4", "/b/large"} {
		t.Run(key, func(t *testing.T) {
			withRig(t, func(t *testing.T, r *rig) {
				for n, raced := 1, true; raced; n++ {
					r.clear("/a/")
					want := r.fillForMove()
					source := "/a/" + key[len("/a/"):]
					raced = false
					r.onNthWrite(n, func(send func() error) error {
						if _, there := r.values("/a/", 0)[source]; key != source && !there {
							delete(want, source) // the client overwrites a key that has been moved
						}
						raced = true
						r.put(key, "theirs")
						return send()
					})
					_, err := r.Copy(t.Context(), moveAToB)

					got := r.values("/", 0)
					if raced && (got[key] != "theirs" || (key == source && err == nil)) {
						t.Errorf("at write %d: got %v, and the key is %.10q", n, err, got[key])
					}
					for k, value := range want {
						if k != key && got[k] != value && got["/b/"+k[len("/a/"):]] != value {
							t.Errorf("at write %d: %s is lost", n, k)
						}
					}
				}
			})
		})
	}
}

func TestOneKeyIsCopiedOrMovedWithOneWrite(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.put("/a/k", "v")
		for _, o := range []Copy{{From: "/a/k", To: "/b/k"}, {From: "/a/k", To: "/e/", Move: true}} {
			writes := 0
			r.conn.onWrite = func(send func() error) error {
				writes++
				return send()
			}
			const plenty = 1000
			counter, cluster := &dyingConn{r.conn, plenty}, r.Cluster
			cluster.Conn = counter

			result := must.Have(cluster.Copy(t.Context(), o))(t)
			if requests := (plenty - counter.steps) / 2; result.Created != 1 || writes != 1 || requests > 10 {
				t.Errorf("%+v: got %+v after %d requests, of which %d wrote", o, result, requests, writes)
			}
		}
	})
}

func TestACopyIsAtomicUpToTheStatedSize(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		for _, c := range []struct {
			move               bool
			keys, transactions int
		}{{true, 64, 1}, {true, 65, 2}, {false, 128, 1}, {false, 129, 2}} {
			r.clear("/")
			before := r.fill("/a/", c.keys, "v")
			res := r.copy(Copy{From: "/a/", To: "/b/", Prefix: true, Move: c.move})
			if res.Created != c.keys || res.Transactions != c.transactions || r.rev() != before+int64(c.transactions) {
				t.Errorf("%+v: got %+v after revision %d", c, res, before)
			}
		}
	})
}

func TestALargeSourceIsCheckedAsAWholeAndMovedInParts(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.fill("/a/", 12, strings.Repeat("v", partBytes/8))
		want := r.values("/a/", 0)
		r.quota("/b/", 11)
		if _, err := r.Copy(t.Context(), moveAToB); !errors.Is(err, sdk.ErrQuotaExceeded) {
			t.Errorf("got %v with a quota for all keys but one", err)
		}
		r.expect("/", want)

		r.quota("/b/", 12)
		if res := r.copy(moveAToB); res.Created != 12 || res.Keys != 12 {
			t.Errorf("got %+v", res)
		}
		r.expect("/", renamed(want, "/a/", "/b/"))
	})
}

func (r *rig) quota(prefix string, keys int64) {
	limit := machine.Amount{Bytes: machine.Unlimited, Keys: keys}
	r.propose(machine.SetQuota, machine.PrefixQuota{Prefix: prefix, Limit: limit}.Encode())
}

func TestAMoveCarriesConsulsFlags(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.load(r.parse(`[{"key": "a/1", "flags": 3, "value": "MQ=="}, {"key": "c/1", "value": "MQ=="}]`), false)
		r.copy(Copy{From: "a/1", To: "b/", Move: true})
		r.expect("", map[string]string{"b/1": "1", flagsPrefix + "b/1": "3", "c/1": "1"})

		if _, err := r.Copy(t.Context(), Copy{From: "b/1", To: "c/1", Move: true}); !errors.Is(err, ErrExists) {
			t.Errorf("got %v for a key with other flags", err)
		}
		if _, err := r.Copy(t.Context(), Copy{From: "b/1", To: "/d", Move: true}); !errors.Is(err, ErrProtected) {
			t.Errorf("got %v for a move that loses the flags", err)
		}
		for range 2 {
			res := r.copy(Copy{From: "b/1", To: "/d"})
			if len(res.Warnings) != 1 || res.Warnings[0].Kind != FlagsDropped {
				t.Errorf("the warnings are %+v", res.Warnings)
			}
		}
	})
}

func TestWhatAMoveRefuses(t *testing.T) {
	leased := func(key string) func(*rig) {
		return func(r *rig) { r.put(key, "v", sdk.WithLease(r.grant())) }
	}
	put := func(key, value string) func(*rig) { return func(r *rig) { r.put(key, value) } }
	queued := func(name string) func(*rig) {
		return func(r *rig) { must.Have(queue.New(r.client, name).Put(r.t.Context(), queue.Message{}))(r.t) }
	}
	published := func(name string) func(*rig) {
		return func(r *rig) { must.Have(topic.New(r.client, name).Publish(r.t.Context(), []byte("v")))(r.t) }
	}
	granted := func(readable string, writable ...string) func(*rig) {
		return func(r *rig) {
			r.client = r.member.EnableAuth(r.t, "ann")
			membertest.Grant(r.t, r.client, "ann", authpb.Permission_READ, readable)
			membertest.Grant(r.t, r.client, "ann", authpb.Permission_READWRITE, writable...)
			r.conn.ClientConnInterface = r.member.Login(r.t, "ann").Conn()
		}
	}
	for name, c := range map[string]struct {
		prepare func(*rig)
		args    string // the source, the destination and options
		want    error
		text    string
	}{
		"another value":            {put("/b/x/2", "w"), "/a/ /b/ prefix", ErrExists, "/b/x/2 exists"},
		"another value, if told":   {put("/b/x/2", "w"), "/a/ /b/ prefix overwrite", nil, ""},
		"a leased source":          {leased("/a/z"), "/a/ /b/ prefix", ErrProtected, "/a/z has a lease"},
		"a leased destination":     {leased("/b/1"), "/a/1 /b/ overwrite", ErrProtected, "/b/1 has a lease"},
		"a leased neighbour":       {leased("/b/10"), "/a/ /b/ prefix", nil, ""},
		"a longer leased key":      {leased("/a/10"), "/a/1 /b/", nil, ""},
		"from Muster's keys":       {put("/muster/k", ""), "/ b/ prefix", ErrProtected, "/muster/k"},
		"to Muster's keys":         {put("s/muster/k", ""), "s/ / prefix", ErrProtected, "/muster/k"},
		"beside Muster's keys":     {put("s/mustard", ""), "s/ / prefix", nil, ""},
		"a queue":                  {queued("/a/q"), "/a/ /b/ prefix", ErrProtected, "the queue /a/q"},
		"a topic":                  {published("/a/t"), "/a/ /b/ prefix", ErrProtected, "the topic /a/t"},
		"a topic's tail":           {published("/t"), "/t/tail /b/", ErrProtected, "the topic /t"},
		"onto a topic's tail":      {published("/t"), "/a/1 /t/tail overwrite", ErrProtected, "the topic /t"},
		"into a queue":             {queued("/b"), "/a/ /b/ready/ prefix", ErrProtected, "the queue /b"},
		"into a queue further in":  {queued("/b/x"), "/a/ /b/ prefix", ErrProtected, "the queue /b/x"},
		"beside a queue":           {queued("/b/q"), "/a/ /b/ prefix", nil, ""},
		"names like a topic's":     {put("/b/tail", "-f"), "/a/ /b/log/ prefix", nil, ""},
		"into itself":              {nil, "/a/ /a/x/ prefix", sdk.ErrInvalid, "overlap"},
		"a longer name":            {nil, "/a /a2 prefix", sdk.ErrInvalid, "end both in a slash"},
		"a longer folder":          {nil, "/a/ /a2/ prefix", nil, ""},
		"onto itself":              {nil, "/a/1 /a/", sdk.ErrInvalid, "both the source and"},
		"to the empty prefix":      {nil, "/a/  prefix", sdk.ErrInvalid, "empty"},
		"a folder as a key":        {nil, "/a/ /b/", sdk.ErrInvalid, "add --prefix"},
		"a folder's name as a key": {nil, "/a /b", ErrNoSource, "add --prefix"},
		"to a folder's name":       {nil, "/a/1 /a/x", ErrSlashMissing, "/a/x is a folder"},
		"to that name, if told":    {nil, "/a/1 /a/x literal", nil, ""},
		"to a key of that name":    {put("/a/x", "old"), "/a/1 /a/x overwrite", nil, ""},
		"no source":                {nil, "/c/ /b/ prefix", ErrNoSource, "no key has"},
		"a finished move":          {nil, "/c/ /a/ prefix", ErrNoSource, "may have finished"},
		"a sibling":                {put("/apple", ""), "/a /b prefix", ErrSlashMissing, "also matches /apple"},
		"a sibling, if told":       {put("/apple", ""), "/a /b prefix literal", nil, ""},
		"no sibling":               {nil, "/a /b prefix", nil, ""},
		"another separator":        {put("app.x", ""), "app. app/ prefix", nil, ""},
		"a lost slash":             {nil, "/a/ /b prefix", ErrSlashMissing, "/a/x would become /bx"},
		"a doubled slash":          {nil, "/a /b/ prefix", ErrSlashMissing, "/a/x would become /b//x"},
		"a full quota":             {func(r *rig) { r.quota("/b/", 1) }, "/a/ /b/ prefix", sdk.ErrQuotaExceeded, "/b/"},
		"within a full quota":      {func(r *rig) { r.quota("/", 2) }, "/a/ /b/ prefix", nil, ""},
		"a read-only source":       {granted("/a/", "/b/"), "/a/ /b/ prefix", sdk.ErrPermissionDenied, "write /a/1"},
		"a read-only destination":  {granted("/b/", "/a/"), "/a/ /b/ prefix", sdk.ErrPermissionDenied, "write /b/1"},
		"a hidden destination":     {granted("/c/", "/a/"), "/a/ /b/ prefix", sdk.ErrPermissionDenied, "read /b/"},
		"one key to a full quota":  {func(r *rig) { r.quota("/b/", 0) }, "/a/1 /b/", sdk.ErrQuotaExceeded, "quota set"},
		"one read-only key":        {granted("/a/", "/b/"), "/a/1 /b/", sdk.ErrPermissionDenied, "write /a/1"},
		"just enough grants":       {granted("/c/", "/a/x/", "/b/y/"), "/a/x/ /b/y/ prefix", nil, ""},
	} {
		t.Run(name, func(t *testing.T) {
			withRig(t, func(t *testing.T, r *rig) {
				r.put("/a/1", "v")
				r.put("/a/x/2", "v")
				if c.prepare != nil {
					c.prepare(r)
				}
				before, args := r.values("", 0), strings.Split(c.args, " ")
				has := func(option string) bool { return strings.Contains(c.args, " "+option) }

				_, err := r.Copy(t.Context(), Copy{
					From: args[0], To: args[1], Move: true,
					Prefix: has("prefix"), Overwrite: has("overwrite"), Literal: has("literal"),
				})
				if !errors.Is(err, c.want) || (err != nil && !strings.Contains(err.Error(), c.text)) {
					t.Errorf("got %v, want %v with %q", err, c.want, c.text)
				}
				if changed := !maps.Equal(before, r.values("", 0)); changed != (c.want == nil) {
					t.Errorf("the keys have changed: %t", changed)
				}
			})
		})
	}
}
