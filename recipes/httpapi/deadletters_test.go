package httpapi_test

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/must"
)

type deadPage struct {
	Items []struct {
		ID, Reason, Value string
		Attempts, Size    int
	}
	Next string
}

// kill adds an item to the queue q and makes it a dead letter.
func (r rig) kill(value string) (id string) {
	r.Helper()
	r.want(200, "POST queues/q/items "+value)
	item := r.want(200, "POST queues/q/claim?max_attempts=1")
	r.want(204, "POST queues/q/items/"+item.ID+"/nack?reason=broken&lease="+item.Lease)
	return item.ID
}

func (r rig) deadPage(query string) (p deadPage) {
	r.Helper()
	response := must.Get(r.send("GET queues/q/dead?"+query, "*/*"))
	defer response.Body.Close()
	if err := json.NewDecoder(response.Body).Decode(&p); err != nil || response.StatusCode != 200 {
		r.Fatalf("%s: %s, %v", query, response.Status, err)
	}
	return p
}

// retryAll retries all dead letters of the queue q and returns their number. It repeats a request
// that ran out of time, as the API asks.
func (r rig) retryAll() (retried int) {
	r.Helper()
	for {
		began := time.Now()
		result := r.want(200, `POST queues/q/dead/retry {"all":true}`)
		retried += result.Retried
		if !result.More {
			return retried
		}
		if took := time.Since(began); took < 3*time.Second {
			r.Fatalf("the request stopped after %v, with time left", took)
		}
	}
}

func TestDeadLettersAreListedInPages(t *testing.T) {
	r := newRig(t)
	long := "x" + strings.Repeat("é", 5000)
	want := []string{r.kill(long), r.kill("b"), r.kill("c")}
	first := r.deadPage("limit=2")
	second := r.deadPage("limit=2&after=" + first.Next)
	var got []string
	for _, item := range slices.Concat(first.Items, second.Items) {
		got = append(got, item.ID)
		equal(t, "reason and attempts", fmt.Sprint(item.Reason, item.Attempts), "broken1")
	}
	if !slices.Equal(got, want) || second.Next != "" {
		t.Fatalf("got %q, then %q; want %q and no further page", got, second.Next, want)
	}
	equal(t, "preview", first.Items[0].Value, long[:4095])
	equal(t, "size", first.Items[0].Size, len(long))
}

func TestDeadLettersAreRetriedByIDOrAllAtOnce(t *testing.T) {
	r := newRig(t)
	first := r.kill("first")
	for range 110 {
		r.kill("other")
	}
	for _, bad := range []string{"", "{}", `{"ids":[]}`, `{"ids":[""]}`, `{"ids":["a"],"all":true}`, `{"id":"a"}`} {
		r.want(400, "POST queues/q/dead/retry "+bad)
	}
	equal(t, "dead letters after bad requests", r.want(200, "GET queues/q").Dead, 111)

	equal(t, "retried", r.want(200, `POST queues/q/dead/retry {"ids":["`+first+`","unknown"]}`).Retried, 1)
	item := r.want(200, "POST queues/q/claim")
	equal(t, "value and attempt", fmt.Sprint(item.Value, item.Attempt), "first1")

	equal(t, "retried", r.retryAll(), 110)
	equal(t, "ready items", r.want(200, "GET queues/q").Ready, 110)
	equal(t, "retried", r.want(200, `POST queues/q/dead/retry {"all":true}`).Retried, 0)
}
