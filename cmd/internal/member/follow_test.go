package member

import (
	"encoding/json"
	"fmt"
	"net/http"
	"testing"

	"github.com/musterhq/muster/discovery/httpapi"
	"github.com/musterhq/muster/internal/protocol/follow"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestHeardWaitsForTheFollowersOfTheService(t *testing.T) {
	slot.Parallel(t)
	w, _ := startTestMember(t)
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	s, err := follow.Open(t.Context(), w.client.ActiveConnection())
	check(err)
	defer s.Close()
	check(s.Send(follow.Request{Subscribe: []follow.Subscription{{Topic: follow.Topic{Kind: follow.ServiceTopic, NS: "default", Name: "web"}}}}))
	_, err = s.Recv()
	check(err)
	in := registry.Instance{NS: "default", Svc: "web", ID: "a", Worker: true}
	put, err := w.client.Put(t.Context(), in.Ref().InstanceKey(), string(in.Encode()))
	check(err)
	late := func(service string, wait int) []string {
		url := fmt.Sprintf("%s/v1/heard?service=%s&rev=%d&wait=%d", w.url, service, put.Header.Revision, wait)
		q, err := http.NewRequestWithContext(t.Context(), http.MethodGet, url, nil)
		check(err)
		q.Close = true
		a, err := http.DefaultClient.Do(q)
		check(err)
		defer a.Body.Close()
		var heard httpapi.Heard
		check(json.NewDecoder(a.Body).Decode(&heard))
		return heard.Late
	}
	if got := late("db", 60); len(got) != 0 {
		t.Errorf("a service without followers waits for %q", got)
	}
	if got := late("web", 0); len(got) != 1 {
		t.Errorf("while the follower applies nothing, the late clients are %q", got)
	}
	go func() {
		for f, err := s.Recv(); err == nil; f, err = s.Recv() {
			_ = s.Send(follow.Request{Ack: f.Ack})
		}
	}()
	if got := late("web", 60); len(got) != 0 {
		t.Errorf("after the acknowledgement, the late clients are %q", got)
	}
}
