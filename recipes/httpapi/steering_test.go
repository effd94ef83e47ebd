package httpapi_test

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/recipes/httpapi"
)

type itemPage struct {
	Items []struct {
		ID, State, Reason, Value string
		Attempts                 int
		Due                      time.Time
	}
	Next string
}

// decode sends a request that must succeed, and returns its response.
func decode[T any](r rig, request string) (body T) {
	r.Helper()
	response := must.Get(r.send(request, "*/*"))
	defer response.Body.Close()
	if err := json.NewDecoder(response.Body).Decode(&body); err != nil || response.StatusCode != 200 {
		r.Fatalf("%s: %s, %v", request, response.Status, err)
	}
	return body
}

func TestItemsInEveryStateAreListedCanceledAndExpedited(t *testing.T) {
	r := newRig(t)
	dead := r.kill("a")
	r.want(200, "POST queues/q/items b")
	retried := r.want(200, "POST queues/q/claim")
	r.want(204, "POST queues/q/items/"+retried.ID+"/nack?delay=1h&reason=later&lease="+retried.Lease)
	r.want(200, "POST queues/q/items c")
	claimed := r.want(200, "POST queues/q/claim").ID
	ready := r.want(200, "POST queues/q/items d").ID

	first := decode[itemPage](r, "GET queues/q/items?limit=3")
	second := decode[itemPage](r, "GET queues/q/items?limit=3&after="+first.Next)
	var got []string
	for _, item := range append(first.Items, second.Items...) {
		got = append(got, fmt.Sprint(item.Value, ":", item.State, ":", item.Attempts, ":", item.Reason))
		equal(t, "has a due time", time.Until(item.Due) > 30*time.Minute, item.State == "delayed")
	}
	equal(t, "items", fmt.Sprint(got), "[a:dead:1:broken b:delayed:1:later c:claimed:1: d:ready:0:]")
	equal(t, "next page", second.Next, "")
	equal(t, "delayed items", len(decode[itemPage](r, "GET queues/q/items?state=delayed").Items), 1)
	r.want(400, "GET queues/q/items?state=late")

	for _, step := range [][3]string{
		{retried.ID, "expedite", "true delayed"},
		{retried.ID, "expedite", "false ready"},
		{dead, "expedite", "false dead"},
		{dead, "cancel", "true dead"},
		{ready, "cancel", "true ready"},
		{ready, "cancel", "false "},
		{"a%2Fb", "cancel", "false "},
	} {
		change := decode[struct {
			Changed bool
			State   string
		}](r, "POST queues/q/items/"+step[0]+"/"+step[1])
		equal(t, step[1], fmt.Sprint(change.Changed, " ", change.State), step[2])
	}
	r.want(409, "POST queues/q/items/"+claimed+"/cancel")
	r.want(409, "POST queues/q/items/"+claimed+"/expedite")
	equal(t, "next item", r.want(200, "POST queues/q/claim?wait=0").ID, retried.ID)
	r.want(204, "POST queues/q/claim?wait=0")
}

func TestAPermanentFailureMakesADeadLetterAtOnce(t *testing.T) {
	r := newRig(t)
	r.want(200, "POST queues/q/items a")
	nack := func(code int, item answer, query string) {
		r.want(code, "POST queues/q/items/"+item.ID+"/nack?reason=bad&lease="+item.Lease+query)
	}
	nack(204, r.want(200, "POST queues/q/claim?max_attempts=0"), "&permanent=false")
	item := r.want(200, "POST queues/q/claim?max_attempts=0")
	nack(400, item, "&permanent=true&delay=5")
	nack(204, item, "&permanent=true")
	equal(t, "dead letters", fmt.Sprint(r.deadPage("").Items), "[{"+item.ID+" bad a 2 1}]")
}

func TestWorkersWaitThroughAPause(t *testing.T) {
	type pause struct {
		By, Reason string
		Since      time.Time
	}
	r := newRig(t)
	paused := func() *pause { return decode[struct{ Paused *pause }](r, "GET queues/q").Paused }
	r.want(200, "POST queues/q/items running")
	running := r.want(200, "POST queues/q/claim")
	early := r.later(200, "POST queues/q/claim")
	r.awaitKeys("q/waiting/", 1)

	r.want(400, "PUT queues/q/pause?by="+strings.Repeat("x", 300))
	first := decode[pause](r, "PUT queues/q/pause")
	equal(t, "default author", first.By, "127.0.0.1")
	equal(t, "second pause", decode[pause](r, "PUT queues/q/pause?by=ann&reason=x"), pause{"ann", "x", first.Since})
	equal(t, "statistics", *paused(), pause{"ann", "x", first.Since})
	late := r.later(200, "POST queues/q/claim")
	r.want(200, "POST queues/q/items a")
	r.want(200, "POST queues/q/items b")
	r.want(204, "POST queues/q/items/"+running.ID+"/ack?lease="+running.Lease)
	r.want(204, "POST queues/q/claim?wait=0")
	r.want(204, "POST queues/q/claim?wait=300ms")
	equal(t, "ready items", r.want(200, "GET queues/q").Ready, 2)

	r.want(204, "DELETE queues/q/pause")
	r.want(204, "DELETE queues/q/pause")
	equal(t, "attempts", (<-early).Attempt+(<-late).Attempt, 2)
	equal(t, "pause", paused(), nil)
}

func TestOpenAPIDescribesADueTimeAsAnOptionalString(t *testing.T) {
	var doc struct {
		Components struct {
			Schemas map[string]struct {
				Properties map[string]struct{ Type, Format string }
				Required   []string
			}
		}
	}
	must.Do(t, json.Unmarshal(httpapi.OpenAPI(), &doc))
	item := doc.Components.Schemas["ListedItem"]
	equal(t, "schema", fmt.Sprint(item.Properties["due"]), "{string date-time}")
	equal(t, "required", slices.Contains(item.Required, "due"), false)
}
