package inspect

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/sdk"
)

func TestAPausedQueueIsListedAndHasNoSeriesOfAStall(t *testing.T) {
	slot.Parallel(t)
	m, a := startWithAPI(t)
	ctx := t.Context()
	c := must.Get(sdk.Open(ctx, sdk.Config{Endpoints: []string{m.url}}))
	defer c.Close()
	q := queue.New(c, "q")
	must.Get(q.Put(ctx, queue.Message{}, queue.Message{}))
	worker := must.Get(q.Join(ctx, must.Get(sdk.NewSession(ctx, c))))
	defer worker.Close()
	must.Get(worker.Claim(ctx))
	m.putAll("q/items/"+itemID(7, 1), "", "q/ready/"+itemID(7, 1), `1 5 0 "" `)
	series := func() (names []string) {
		for _, s := range m.scrape("queue_oldest", "queue_retrying", "queue_paused") {
			name, _, _ := strings.Cut(s, " ")
			names = append(names, name)
		}
		return names
	}
	running := fmt.Sprint(series())
	expect(t, "3", len(series()))

	must.Do(t, q.Pause(ctx, "ann", "new schema"))
	must.Do(t, queue.New(c, "empty").Pause(ctx, "bob", ""))
	list := get[queueList](m, "queues").Queues
	expect(t, "2 empty bob", len(list), string(list[0].Name), list[0].Paused.By)
	expect(t, "ann new schema", list[1].Paused.By, get[itemList](m, "items?queue=q").Paused.Reason)
	// A worker that hangs is a stall even then.
	expect(t, `[queue_oldest_seconds{queue="q",state="claimed"} queue_paused_seconds{queue="empty"} `+
		`queue_paused_seconds{queue="q"}]`, series())

	must.Get(q.Unpause(ctx))
	must.Get(queue.New(c, "empty").Unpause(ctx))
	list = get[queueList](m, "queues").Queues
	expect(t, "1 true", len(list), list[0].Paused == nil)
	expect(t, running, series())

	const day = 86400
	waited := func(name string) float64 {
		return a.claimableSeconds(a.readEverything(), &queueEntry{Name: []byte(name), WaitingSeconds: day})
	}
	expect(t, "true true", waited("q") < day, waited("never paused") == day)
}

func TestOnlyAnOldPauseIsAdviceAndOnlyToItsReaders(t *testing.T) {
	slot.Parallel(t)
	m := startMember(t)
	for name, age := range map[string]time.Duration{
		"a/old": 2 * time.Hour, "a/new": 30 * time.Minute, "a/future": -2 * time.Hour, "b/old": 2 * time.Hour,
	} {
		m.put(pauseKey(name), fmt.Sprintf(`1 %d "ann" "new schema"`, time.Now().Add(-age).UnixMilli()))
	}
	m.put(pauseKey("a/by hand"), "yes")

	root, ann := m.enableUsers("a/")
	for user, want := range map[*member]string{root: "[a/old b/old]", ann: "[a/old]"} {
		list := get[Problems](user, "problems")
		var queues []string
		for _, advice := range list.Advice {
			if name := advice.Problem.Args["queue"]; name != "" {
				queues = append(queues, name)
				expect(t, "true true", strings.Contains(advice.Problem.Text, "new schema"),
					strings.Contains(advice.Remedy.Text, "muster ctl queue resume "+name))
			}
		}
		expect(t, want+" 0", queues, list.Count)
	}
}
