package fromconsul

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
)

func TestOverriddenTagsOutlastConsulsServers(t *testing.T) {
	var status atomic.Int64
	consul := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(int(status.Load()))
		fmt.Fprint(w, `{"Services": {"open": {"Tags": ["new"]}, "fixed": {"Tags": ["new"]}}}`)
	}))
	defer consul.Close()

	c := &copier{consul: newAPI("Consul", consul.URL, nil)}
	for _, step := range []struct {
		status int64
		want   string
	}{{500, `["old"] ["old"]`}, {200, `["new"] ["old"]`}, {500, `["new"] ["old"]`}} {
		status.Store(step.status)
		open := definition{"Tags": []byte(`["old"]`), "EnableTagOverride": []byte("true")}
		fixed := definition{"Tags": []byte(`["old"]`)}
		c.overrideTags(t.Context(), host{name: "h1", services: map[string]definition{"open": open, "fixed": fixed}})
		if got := fmt.Sprintf("%s %s", open["Tags"], fixed["Tags"]); got != step.want {
			t.Errorf("with status %d, got %s, want %s", step.status, got, step.want)
		}
	}
}
