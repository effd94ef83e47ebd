package httpapi_test

import (
	"bufio"
	"net/http"
	"strings"
	"testing"
)

// resume subscribes as a browser does when it reconnects: with the original URL and Last-Event-ID.
func (r rig) resume(path, lastEventID string) stream {
	r.Helper()
	q := must(http.NewRequestWithContext(r.ctx, http.MethodGet, r.url+"/v1/"+path, nil))
	q.Header.Set("Last-Event-ID", lastEventID)
	body := must(http.DefaultClient.Do(q)).Body
	s := stream{r.T, body, bufio.NewScanner(body)}
	s.next("subscribed")
	return s
}

func TestLastEventIDOverridesFromAndNamesItsHistory(t *testing.T) {
	r := newRig(t)
	r.want(200, "POST topics/t a")
	r.want(200, "POST topics/t b")
	s := r.stream("GET topics/t?from=oldest")
	s.next("subscribed")
	id := s.next("message").eventID
	equal(t, "after the ID", r.resume("topics/t?from=oldest", id).next("message").Value, "b")

	must(r.client.Get(r.ctx, "any")) // the client learns the history ID from a response
	position, history, _ := strings.Cut(id, ".")
	equal(t, "the ID's history", history, r.client.History())
	equal(t, "after an ID of an earlier release", r.resume("topics/t", position).next("message").Value, "b")
	if now := r.stream("GET topics/t").next("subscribed").eventID; history == "" || !strings.HasSuffix(now, "."+history) {
		t.Errorf("the ID of now is %q in history %q", now, history)
	}

	for _, foreign := range []string{position + ".1-2", "999-7.1-2", "2.1-2"} {
		s := r.resume("topics/t", foreign)
		equal(t, "missed after "+foreign, s.next("gap").Missed, -1)
		equal(t, "the first message after "+foreign, s.next("message").Value, "a")
	}
}
