package registry

import (
	"encoding/json"
	"strings"
	"testing"
)

// The mapping must never change, because stored keys and DNS names depend on it.
func TestLabelMappingIsStable(t *testing.T) {
	got := []string{Label("Web"), Label("Web_1"), Label("WEB_1"), LocalID("h1", "web"), LocalID("h1", "host:web:80")}
	if want := "web web-1-c703c3ba web-1-c703c3ba h1-web h1-host-web-80-12da6e96"; strings.Join(got, " ") != want {
		t.Errorf("got %v, want %s", got, want)
	}
}

func TestHostLabelGetsAHashOnlyWhenCut(t *testing.T) {
	fits := strings.Repeat("a", 57)
	for host, want := range map[string]string{
		"": "host", "_": "host", "Web_1.example.com.": "web-1-example-com", "a--b": "a--b", fits: fits,
		"é" + fits[1:]: fits[1:], fits + "b": fits[:48] + "-ba96a2d4", fits + "B": fits[:48] + "-ba96a2d4",
	} {
		if got := HostLabel(host); got != want {
			t.Errorf("%q: got %q, want %q", host, got, want)
		}
	}

	const pod = "payments-platform-settlement-reconciler-worker-7d9f8b6c5d-"
	seen := map[string]bool{}
	for _, host := range []string{pod + "x7k2p", pod + "b9qwd", pod + "a.b", pod + "a-b", strings.Repeat("_", 60)} {
		label := HostLabel(host)
		if seen[label] || !isName(label+"-65535") {
			t.Errorf("%q maps to %q, which is taken or leaves no room for a port", host, label)
		}
		seen[label] = true
	}
}

func TestDistinctNamesMapToDistinctLabels(t *testing.T) {
	long, seen := strings.Repeat("a-", 100), map[string]string{}
	for _, name := range []string{"web-1", "web_1", "web.1", "web 1", "svc", "*", "-", "-a", "日本", "\xff", long + "x", long + "y"} {
		for _, label := range []string{Label(name), LocalID("h1", name), LocalID("h2", name)} {
			if !isName(label) || isReserved(label) || seen[label] != "" || Label(label) != label {
				t.Errorf("%q maps to %q (also %q)", name, label, seen[label])
			}
			seen[label] = name
		}
	}
}

func TestAWorkerSurvivesEncodingInItsStoredForm(t *testing.T) {
	in := Instance{NS: "default", Svc: "job", ID: "a", Worker: true, Addr: "10.0.0.1", OriginalName: "Job", OriginalID: "A", Source: "api", DC: "eu"}
	out, err := DecodeInstance(in.Ref(), in.Encode())
	if err != nil || !out.Worker || out.DC != "" || string(out.EncodeKnown()) != string(in.Encode()) || out.Validate(Naming{}) != nil {
		t.Errorf("got %+v, %v", out, err)
	}
	var asReleased struct{ Endpoints []struct{} }
	if json.Unmarshal(in.Encode(), &asReleased) == nil {
		t.Error("the stored form of a worker has changed")
	}
}

func TestLabelNormalizesUnicode(t *testing.T) {
	const composed, decomposed = "caf\u00e9", "cafe\u0301"
	if Label(composed) != Label(decomposed) || LocalID("h", composed) != LocalID("h", decomposed) {
		t.Error("two names that look the same are two services")
	}
}
