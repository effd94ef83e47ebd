package inspect

import (
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/protocol/cursorvalue"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestAFailingSubscriberIsAProblemForThoseWhoMayReadItsCursor(t *testing.T) {
	slot.Parallel(t)
	m := startMember(t)
	message := cursorvalue.Delivery{Seq: 2, Revision: 2}
	once := cursorvalue.Value{}.Fail(message, "timeout", time.Now())
	twice := once.Fail(message, "no such\ncustomer", time.Now())
	for _, name := range []string{"news", "own", "secret"} {
		m.put(name+"/tail", `{"seq":2,"bytes":2,"cut":1}`)
		m.put(name+"/cursors/once", string(once.Encode()))
		m.put(name+"/cursors/a b", string(twice.Encode()))
		m.put(name+"/cursors/passed", string(twice.Save(message).Encode()))
		m.put(name+"/cursors/trimmed", string(once.Trim(message.Position, 2).Encode()))
	}

	root, ann := m.enableUsers("news/", "secret/tail", "own/tail", "own/cursors/a b")
	const news, own = "subscriber_failing/news/a%20b", "subscriber_failing/own/a%20b"
	root.awaitProblems(news, own, "subscriber_failing/secret/a%20b")
	p := ann.awaitProblems(news, own)[0]
	if !strings.Contains(p.Cause.Text, "no such customer") || !strings.Contains(p.Remedy.Text, "skip news 'a b' 2`") {
		t.Errorf("got %+v", p)
	}
	topics := get[topicList](ann, "topics").Topics
	if len(topics) != 1 || topics[0].Cursors[0].Failure.Attempts != 2 || topics[0].Cursors[2].Failure != nil ||
		topics[0].Cursors[3].Lag != 0 {
		t.Errorf("got %+v", topics)
	}
}
