package inspect

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/recipes/topic"
	"github.com/musterhq/muster/sdk"
)

// allItems follows the pages of a list of items.
func allItems(m *member, route string) (all []itemEntry) {
	for list := get[itemList](m, route); ; list = get[itemList](m, route+"&from="+list.Next) {
		all = append(all, list.Items...)
		if list.Next == "" {
			return all
		}
	}
}

func TestReadyItemsAgreeWithPeek(t *testing.T) {
	slot.Parallel(t)
	m, ctx := startMember(t), t.Context()
	c := must.Get(sdk.Open(ctx, sdk.Config{Endpoints: []string{m.url}}))
	defer c.Close()
	q := queue.New(c, "q")
	must.Get(q.Put(
		ctx, queue.Message{Value: []byte(`a "b" c`)}, queue.Message{}, queue.Message{Value: []byte("\xff\x00")},
	))
	must.Get(q.Put(ctx, queue.Message{Value: []byte("urgent"), Priority: 5}))
	must.Get(q.Put(ctx, queue.Message{Value: []byte(strings.Repeat("long", 500)), Priority: -3}))
	must.Get(q.Put(ctx, queue.Message{Value: []byte("later"), Delay: time.Hour}))
	m.put("q/marks/work/3-max2", "")
	for i, place := range []string{
		"work/1-max0/",     // its consumer is gone
		"time/1/",          // due
		"work/2-max2/",     // a dead letter
		"work/3-max2/",     // claimed
		"work/3-max2/+?s+", // offered to a consumer that is not present
	} {
		id := fmt.Sprintf("7f-%013x-%012x", 1+100*(i%2), i)
		m.put("q/items/"+id, "")
		m.put("q/held/"+place+id, `1 2 1000 "no \"db\"" v`)
	}

	before := get[itemList](m, "items?queue=q")
	var want, got []string
	var priorities []int
	for e, err := range q.Peek(ctx) {
		e = must.Get(e, err)
		want = append(want, fmt.Sprintf("%s %q %d %d %q", e.ID, e.Value, e.Attempts, e.Put.UnixMilli(), e.Reason))
	}
	items := allItems(m, "items?queue=q/&limit=2")
	for _, e := range items {
		got = append(got, fmt.Sprintf("%s %q %d %d %q", e.ID, e.Value, e.Attempts, e.Put.UnixMilli(), e.Reason))
		priorities = append(priorities, e.Priority)
	}
	expect(t, strings.Join(want, "\n"), strings.Join(got, "\n"))
	expect(t, "8 1 [5 0 0 0 0 0 0 -3]", before.Ready, before.Delayed, priorities)
	expect(t, `its consumer's session ended no "db"`, items[1].Reason, items[2].Reason)

	delayed := get[itemList](m, "items?queue=q&state=delayed")
	e := delayed.Items[0]
	expect(t, "1 later true", len(delayed.Items), string(e.Value), *e.Remaining > 3000)
	expect(t, fmt.Sprint(before.Rev), delayed.Rev) // nothing was written

	// Each state's list agrees with its count, and the list of all items is their union.
	m.putAll("q/items/"+itemID(7, 9), "", "q/dead/"+itemID(7, 9), `1 10 1000 "gave up" v`)
	all, counts := allItems(m, "items?queue=q&state=all&limit=2"), get[itemList](m, "items?queue=q")
	expect(t, "12 1 2", len(all), counts.Claimed, counts.Dead)
	expect(t, "true", slices.IsSortedFunc(all, func(a, b itemEntry) int { return strings.Compare(a.ID, b.ID) }))
	for state, count := range map[string]int64{"ready": 8, "delayed": 1, "claimed": 1, "dead": 2} {
		var listed, among []string
		for _, e := range allItems(m, "items?queue=q&limit=1&state="+state) {
			listed = append(listed, e.ID)
		}
		for _, e := range all {
			if string(e.State) == state {
				among = append(among, e.ID)
				expect(t, fmt.Sprint(state == "delayed"), e.Remaining != nil)
			}
		}
		expect(t, fmt.Sprint(count, among), len(listed), listed)
	}
	expect(t, `no "db"`, get[itemList](m, "items?queue=q&state=claimed").Items[0].Reason)
}

func TestDelayedItemsArePagedAcrossTheirDelays(t *testing.T) {
	slot.Parallel(t)
	m := startMember(t)
	var want, got []string
	for i := range 9 {
		id, marker := fmt.Sprintf("7f-%013x-%012x", 1, i), fmt.Sprint("time/", 3-i%3)
		m.putAll("q/marks/"+marker, "", "q/held/"+marker+"/"+id, emptyItem)
		want = append(want, id)
	}
	for _, e := range allItems(m, "items?queue=q&state=delayed&limit=2") {
		got = append(got, e.ID)
	}
	expect(t, fmt.Sprint(want), got)
}

func TestAMalformedItemIsListedAsStored(t *testing.T) {
	slot.Parallel(t)
	m := startMember(t)
	for _, state := range []string{"", "1", `2 0 0 "" v`, `1 0 0 "v`, `1 0 999999999999999999 "" v`} {
		m.put("q/ready/"+itemID(0, 0), state)
		e := get[itemList](m, "items?queue=q").Items[0]
		expect(t, "true true", e.Malformed, string(e.Value) == state)
	}
}

func TestMessagesAreListedNewestFirst(t *testing.T) {
	slot.Parallel(t)
	m, ctx := startMember(t), t.Context()
	c := must.Get(sdk.Open(ctx, sdk.Config{Endpoints: []string{m.url}}))
	defer c.Close()
	for i := range 20 {
		must.Get(topic.New(c, "t", topic.WithMaxCount(18)).Publish(ctx, fmt.Append(nil, "m", i+1)))
	}
	for _, seq := range []int{5, 6, 7, 8, 9, 10, 11, 12, 17, 20} { // as if they had expired
		must.Get(m.Delete(ctx, fmt.Sprintf("t/log/%016x", seq), clientv3.WithPrefix()))
	}

	var pages [][]string
	first := get[messageList](m, "messages?topic=t&limit=4")
	for list := first; ; list = get[messageList](m, fmt.Sprint("messages?topic=t/&limit=4&from=", list.Next)) {
		var page []string
		for _, e := range list.Messages {
			page = append(page, fmt.Sprintf("%d:%s", e.Seq, e.Value))
		}
		expect(t, fmt.Sprint(first.Rev), list.Rev) // nothing was written
		pages = append(pages, page)
		if list.Next == 0 {
			break
		}
	}
	expect(t, "8 [[19:m19 18:m18 16:m16 15:m15] [14:m14 13:m13 4:m4 3:m3]]", first.Count, pages)
	expect(t, "false", slices.ContainsFunc(first.Messages, func(e messageEntry) bool { return e.Time.IsZero() }))
	expect(t, "0", len(get[messageList](m, "messages?topic=absent").Messages))
}

func TestLongPayloadsAreCutBetweenCharacters(t *testing.T) {
	slot.Parallel(t)
	m, ctx := startMember(t), t.Context()
	c := must.Get(sdk.Open(ctx, sdk.Config{Endpoints: []string{m.url}}))
	defer c.Close()
	value := strings.Repeat("订", 10_000)
	must.Get(queue.New(c, "q").Put(ctx, queue.Message{Value: []byte(value)}))
	must.Get(topic.New(c, "t").Publish(ctx, []byte(value)))

	for _, p := range []payload{
		get[itemList](m, "items?queue=q").Items[0].payload,
		get[messageList](m, "messages?topic=t").Messages[0].payload,
	} {
		whole := must.Get(m.Get(ctx, string(p.Key))).Kvs[0].Value
		expect(t, "30000 true true", p.Size, string(p.Value) == value[:4095], string(whole) == value)
	}
	expect(t, "refused.parameter", get[ErrorBody](m, "messages?topic=t&limit=101").Kind)
}
