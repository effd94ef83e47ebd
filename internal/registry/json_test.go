package registry

import (
	"bytes"
	"encoding/json"
	"errors"
	"reflect"
	"strings"
	"testing"
)

// documented is the example record from the reference documentation.
const documented = `{"id":"h12-web","ns":"default","svc":"web","node":"h12","version":"1.4.2","tags":["v2"],"meta":{"team":"x"},` +
	`"endpoints":[{"name":"http","proto":"tcp","addr":"10.0.0.7","port":8080,"app":"h2c"}],` +
	`"weight":100,"warn_weight":10,"priority":10,"locality":{"region":"eu","zone":"a"},"state":"UP","owner":"h12","epoch":42}`

func decoded(t *testing.T, s string) Instance {
	t.Helper()
	i, err := DecodeInstance(Ref{"default", "web", "h12-web"}, []byte(s))
	if err != nil {
		t.Fatal(err)
	}
	return i
}

func TestDocumentedInstanceRoundTrips(t *testing.T) {
	i := decoded(t, documented)
	want := Instance{
		ID: "h12-web", NS: "default", Svc: "web", Node: "h12", Version: "1.4.2", Tags: []string{"v2"}, Meta: map[string]string{"team": "x"},
		Endpoints: []Endpoint{{Name: "http", Proto: "tcp", Addr: "10.0.0.7", Port: 8080, App: "h2c"}},
		Weight:    100, WarnWeight: 10, Priority: 10, Locality: Locality{Region: "eu", Zone: "a"}, State: StateUp, Owner: "h12", Epoch: 42,
	}
	if !reflect.DeepEqual(i, want) {
		t.Fatalf("got  %+v\nwant %+v", i, want)
	}
	if got := string(i.Encode()); got != documented {
		t.Fatalf("got  %s\nwant %s", got, documented)
	}
}

func TestFieldsOfANewerReleaseSurvive(t *testing.T) {
	in := `{"id":"h12-web","ns":"default","svc":"web","endpoints":[{"addr":"10.0.0.7","port":1,"alpn":["h2","h3"]}],` +
		`"locality":{"zone":"a","rack":{"n":1}},"state":"SUSPECT","quota":{"a":[1,"}"]},"flag":true}`
	i := decoded(t, in)
	if got := string(i.Encode()); got != in {
		t.Fatalf("got  %s\nwant %s", got, in)
	}
	fresh := Instance{
		ID: "h12-web", NS: "default", Svc: "web", State: StateUp, Locality: Locality{Zone: "b"},
		Endpoints: []Endpoint{{Addr: "10.0.0.7", Port: 2}, {Addr: "10.0.0.8", Port: 2}},
	}
	fresh.KeepUnknown(&i)
	want := `{"id":"h12-web","ns":"default","svc":"web","endpoints":[{"addr":"10.0.0.7","port":2,"alpn":["h2","h3"]},{"addr":"10.0.0.8","port":2}],` +
		`"locality":{"zone":"b","rack":{"n":1}},"state":"UP","quota":{"a":[1,"}"]},"flag":true}`
	if got := string(fresh.Encode()); got != want {
		t.Fatalf("got  %s\nwant %s", got, want)
	}
	h, err := DecodeHealth(Ref{"default", "web", "h12-web"}, []byte(`{"status":"WARNING","hold":{"until":5}}`))
	if err != nil || string(h.Encode()) != `{"status":"WARNING","hold":{"until":5}}` {
		t.Fatalf("%s, %v", h.Encode(), err)
	}
	s, err := DecodeService("default", "web", []byte(`{"lbPolicy":"p2c","dns_ttl":3,"protect_threshold":"0.3","external_name":"db.example.com","aliases":["db","db.prod"],"by":"ann","reason":"move","atUnixMs":7,"failover":{"targets":["zone"]}}`))
	if err != nil || string(s.Encode()) != `{"ns":"default","name":"web","dns_ttl":3,"protect_threshold":0.3,"lb_policy":"p2c","external_name":"db.example.com","aliases":["db","db.prod"],"by":"ann","reason":"move","at_unix_ms":7,"failover":{"targets":["zone"]}}` {
		t.Fatalf("%s, %v", s.Encode(), err)
	}
}

func TestDecodeAcceptsProtojsonVariants(t *testing.T) {
	i := decoded(t, "{\n \"warnWeight\" : 1e1 , \"epoch\":\"42\", \"startUnixMs\":\"-7\", \"state\":3, \"meta\":null,"+
		"\"tags\":[], \"endpoints\":[ {\"port\":\"80\",\"addr\":\"a\\u002eb\"} ], \"taggedAddrs\":{\"wan\":\"1.2.3.4\"}}")
	if i.WarnWeight != 10 || i.Epoch != 42 || i.StartUnixMS != -7 || i.State != StateDraining || i.Meta != nil ||
		i.Endpoints[0].Port != 80 || i.Endpoints[0].Addr != "a.b" || i.TaggedAddrs["wan"] != "1.2.3.4" || i.ID != "h12-web" {
		t.Fatalf("got %+v", i)
	}
}

// Each row is a case in which the defaults of encoding/json/v2 would give another result.
func TestUnusualInstancesEqualTheirStoredForm(t *testing.T) {
	const unlisted = `"state":"UNLISTED_UP","consul_unlisted":{"unlisted":true}`
	for _, c := range []struct{ in, stored string }{
		// The last of several members wins, under either name.
		{`"node":"a","node":"b"`, `"node":"b"`},
		{`"warn_weight":0,"warnWeight":2`, `"warn_weight":2`},
		{`"warnWeight":2,"warn_weight":0`, `"warn_weight":0`},
		{`"meta":{"a":"1"},"meta":{"b":"2","b":"3"}`, `"meta":{"b":"3"}`},
		{`"locality":{"zone":"a","x":1},"locality":{"host":"h"}`, `"locality":{"host":"h"}`},
		{`"endpoints":[{"port":1,"x":1}],"endpoints":[{"app":"a"}]`, `"endpoints":[{"app":"a"}]`},
		{`"endpoints":[{"port":1}],"endpoints":"none"`, `"endpoints":"none"`},
		{`"endpoints":"none","endpoints":[]`, ``},
		{`"state":"NEWER","state":2`, `"state":"UP"`},
		{unlisted + `,"consul":{}`, unlisted},

		// A null, and an empty list or map, are like an omitted member.
		{`"node":"a","node":null,"weight":5,"weight":null`, `"node":"a","weight":5`},
		{`"meta":{"a":"1","a":null,"b":null},"meta":null`, `"meta":{"a":"1"}`},
		{`"x":null,"y":[null],"locality":{"x":null}`, `"y":[null]`},
		{`"tags":[],"meta":{},"tagged_addrs":{"a":null},"consul":"x"`, ``},

		// Only exact names are known. Unknown members keep their order and the text of their values.
		{`"Node":"a","WARN_WEIGHT":1,"nodeAssumed":true`, `"Node":"a","WARN_WEIGHT":1,"nodeAssumed":true`},
		{`"z":[1, 2.50] , "dnsTtlHint":3,"a":"\u0041","z":1`, `"dns_ttl_hint":3,"z":[1, 2.50],"a":"\u0041","z":1`},
		{`"\u006eode":"a","\u0078<":1`, `"node":"a","x\u003c":1`},
		{`"endpoints":[{"warnWeight":1}]`, `"endpoints":[{"warnWeight":1}]`},

		{`"node":"a\ud800"`, `"node":"a\ufffd"`},
		{`"weight":"007","priority":2.0,"start_unix_ms":"-1e3"`, `"weight":7,"priority":2,"start_unix_ms":-1000`},
	} {
		got, want := decoded(t, "{"+c.in+"}"), decoded(t, "{"+c.stored+"}")
		if !reflect.DeepEqual(got, want) {
			t.Errorf("%s:\ngot  %+v\nwant %+v", c.in, got, want)
		}
		text := strings.TrimSuffix(`{"id":"h12-web","ns":"default","svc":"web",`+c.stored, ",") + "}"
		if encoded := strings.ReplaceAll(string(got.Encode()), "\ufffd", `\ufffd`); encoded != text {
			t.Errorf("%s:\ngot  %s\nwant %s", c.in, encoded, text)
		}
	}
}

func TestOtherRecordsAcceptProtojsonVariants(t *testing.T) {
	h, err := DecodeHealth(Ref{}, []byte(`{"status":2,"sinceUnixMs":"7","checks":{"a":"NEWER","b":null,"c":1},`+
		`"fail_seconds":{"a":"3","b":null},"passed":[]}`))
	want := Health{
		Status: StatusWarning, SinceUnixMS: 7,
		Checks: map[string]Status{"a": StatusUnknown, "c": StatusPassing}, FailSeconds: map[string]uint32{"a": 3},
	}
	if err != nil || !reflect.DeepEqual(h, want) {
		t.Errorf("got %+v, %v", h, err)
	}

	o, err := DecodeOverride(Ref{}, []byte(`{"weight":"5","untilUnix":1e3,"x":1}`))
	if err != nil || o != (Override{Weight: 5, UntilUnix: 1000, unknown: `"x":1`}) {
		t.Errorf("got %+v, %v", o, err)
	}
	n, err := decodeNote("key", []byte(`{"did":"resume","atUnixMs":"7","x":1}`))
	if err != nil || n != (Note{Did: DidResume, AtUnixMS: 7}) {
		t.Errorf("got %+v, %v", n, err)
	}
	if _, err := DecodeService("a", "b", []byte(`{"failoverBelow":"NaN"}`)); !errors.Is(err, ErrUndecodable) {
		t.Errorf("a threshold of NaN: got %v", err)
	}
}

func TestUnreadableValuesAreRefusedWithAReason(t *testing.T) {
	for _, c := range []struct{ in, want string }{
		{"", "empty"},
		{"\x00\x0a", "binary form"},
		{"[]", "beginning with {"},
		{"{", "not JSON"},
		{`{"id":1}`, "want a string"},
		{`{"id":"other"}`, `id is "other" in the value and "h12-web" in the key`},
		{`{"weight":-1}`, "weight: undecodable value: want an integer"},
		{`{"weight":4294967296}`, "want an integer in range"},
		{`{"weight":1.5}`, "want an integer"},
		{`{"endpoints":{}}`, "want a list"},
		{`{"endpoints":[1]}`, "want an object"},
		{`{"meta":{"a":1}}`, "want a string"},
		{"{\"id\":\"\xff\"}", "not UTF-8"},
		{"{\"x\":\"\xff\"}", "not UTF-8"},
		{`{"node":"a"} {}`, "not JSON"},
		{`{"meta":{"a":"b",}}`, "not JSON"},
		{`{"meta":{"a":nul}}`, "not JSON"},
		{`{"node":1,"node":"a"}`, "node: undecodable value: want a string, got 1"},
		{`{"warnWeight":"x"}`, `warn_weight: undecodable value: want an integer in range, got "x"`},
		{`{"node_assumed":"true"}`, "node_assumed: undecodable value: want true or false"},
		{`{"tags":["a",null]}`, "tags/1: undecodable value: want a string, got null"},
		{`{"endpoints":[null]}`, "endpoints/0: undecodable value: want an object, got null"},
		{`{"endpoints":[{"port":true}]}`, "endpoints/0/port: undecodable value: want an integer"},
		{`{"endpoints":"all"}`, `endpoints: undecodable value: want a list, got "all"`},
		{`{"meta":[]}`, "meta: undecodable value: want an object"},
		{`{"locality":"eu"}`, "locality: undecodable value: want an object"},
		{`{"state":-1}`, "state: undecodable value: want an integer"},
		{`{"epoch":1e16}`, "want an integer in range"},
	} {
		_, err := DecodeInstance(Ref{"default", "web", "h12-web"}, []byte(c.in))
		if !errors.Is(err, ErrUndecodable) || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%q: got %v, want …%s…", c.in, err, c.want)
		}
	}
}

func TestEqualInstancesEncodeEqually(t *testing.T) {
	a := decoded(t, documented)
	a.Meta = map[string]string{"c": "1", "a": "\"\\\n\u2028é", "b": "3"}
	first := string(a.Encode())
	for range 20 {
		if got := string(a.Encode()); got != first {
			t.Fatalf("got %s and %s", got, first)
		}
	}
	if got := decoded(t, first); got.Meta["a"] != a.Meta["a"] {
		t.Fatalf("got %q", got.Meta["a"])
	}
}

// FuzzInstance checks that decoding never panics, that records survive a round trip, and that the
// decoder agrees with encoding/json.
func FuzzInstance(f *testing.F) {
	f.Add([]byte(documented))
	f.Add([]byte(`{"state":"SUSPECT","x":[{"y":"\""}],"meta":{"":""},"endpoints":[{},{"u":null}]}`))
	f.Add([]byte(`{"weight":"1e2","epoch":18446744073709551615,"checks":{"a":"PASSING"},"status":9}`))
	ref := Ref{"default", "web", "h12-web"}
	f.Fuzz(func(t *testing.T, data []byte) {
		if h, err := DecodeHealth(ref, data); err == nil {
			if again, err := DecodeHealth(ref, h.Encode()); err != nil || !again.SameStatus(&h) {
				t.Fatalf("health %s: %v", h.Encode(), err)
			}
		}
		if s, err := DecodeService(ref.NS, ref.Svc, data); err == nil {
			if _, err := DecodeService(ref.NS, ref.Svc, s.Encode()); err != nil {
				t.Fatalf("service %s: %v", s.Encode(), err)
			}
		}
		i, err := DecodeInstance(ref, data)
		if err != nil {
			return
		}
		enc := i.Encode()
		again, err := DecodeInstance(ref, enc)
		if err != nil {
			t.Fatalf("%s: %v", enc, err)
		}
		if string(again.Encode()) != string(enc) {
			t.Fatalf("got %s, then %s", enc, again.Encode())
		}
		var ours, std map[string]any
		if err := unmarshal(enc, &ours); err != nil {
			t.Fatalf("%s: %v", enc, err)
		}
		if unmarshal(data, &std) == nil && std["version"] != nil && ours["version"] != std["version"] && std["version"] != "" {
			t.Fatalf("version %v, encoding/json sees %v", ours["version"], std["version"])
		}
	})
}

// unmarshal keeps numbers as text, because unknown fields may overflow a float64.
func unmarshal(data []byte, to any) error {
	d := json.NewDecoder(bytes.NewReader(data))
	d.UseNumber()
	return d.Decode(to)
}

// FuzzParseKey checks that each key is rejected, ignored, or equal to the key built from its parts.
func FuzzParseKey(f *testing.F) {
	ref := Ref{"default", "web", "h12-web"}
	for _, k := range []string{ref.InstanceKey(), ref.HealthKey(), ServiceKey("default", "web"), Prefix, Prefix + "inst/a/b/", "/other", Prefix + "svc/A/b"} {
		f.Add(k)
	}
	f.Fuzz(func(t *testing.T, key string) {
		kind, ref, err := ParseKey(key)
		if err != nil {
			if !errors.Is(err, ErrInvalid) {
				t.Fatalf("%q: got %v", key, err)
			}
			return
		}
		again := map[Kind]string{KindInstance: ref.InstanceKey(), KindHealth: ref.HealthKey(), KindOverride: ref.OverrideKey(), KindService: ServiceKey(ref.NS, ref.Svc)}
		if again[kind] != key && kind != KindOther {
			t.Fatalf("%q is read as %v %v, which is stored at %q", key, kind, ref, again[kind])
		}
	})
}

func BenchmarkDecodeInstance(b *testing.B) {
	data, ref := []byte(documented), Ref{"default", "web", "h12-web"}
	b.ReportAllocs()
	for b.Loop() {
		if _, err := DecodeInstance(ref, data); err != nil {
			b.Fatal(err)
		}
	}
}

func BenchmarkEncodeInstance(b *testing.B) {
	i, err := DecodeInstance(Ref{"default", "web", "h12-web"}, []byte(documented))
	if err != nil {
		b.Fatal(err)
	}
	b.ReportAllocs()
	for b.Loop() {
		_ = i.Encode()
	}
}

// An explicit 0 is preserved. An omitted field, as in records of earlier releases, gets its
// default.
func TestExplicitZeroDiffersFromOmittedField(t *testing.T) {
	ref := Ref{"default", "web", "a"}
	// Each array holds the passing weight, warning weight, endpoint weight and priority.
	for stored, want := range map[string][4]uint32{
		`{"endpoints":[{"addr":"10.0.0.7","port":1}]}`:                                         {100, 10, 100, 10},
		`{"endpoints":[{"addr":"10.0.0.7","port":1}],"priority":0}`:                            {100, 10, 100, 0},
		`{"endpoints":[{"addr":"10.0.0.7","port":1}],"weight":0,"warn_weight":3,"priority":7}`: {0, 0, 0, 7},
		`{"endpoints":[{"addr":"10.0.0.7","port":1,"weight":0}],"weight":50,"warn_weight":0}`:  {50, 0, 0, 10},
		`{"endpoints":[{"addr":"10.0.0.7","port":1,"weight":5}],"weight":0,"priority":null}`:   {0, 0, 5, 10},
	} {
		in, err := DecodeInstance(ref, []byte(stored))
		if err != nil {
			t.Fatal(err)
		}
		for range 2 { // the original record, then the re-encoded one
			got := [4]uint32{in.WeightAt(nil, StatusPassing), in.WeightAt(nil, StatusWarning), in.WeightAt(&in.Endpoints[0], StatusPassing), in.PriorityOrDefault()}
			if got != want {
				t.Errorf("%s: %v, want %v", stored, got, want)
			}
			in.Normalize()
			if in, err = DecodeInstance(ref, in.Encode()); err != nil {
				t.Fatal(err)
			}
		}
	}
}
