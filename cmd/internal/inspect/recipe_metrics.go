package inspect

import (
	"cmp"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	dto "github.com/prometheus/client_model/go"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/cmd/internal/inspect/explain"
	"github.com/musterhq/muster/core/ops"
)

const (
	// maxExported limits the queues, the topics, the cursors and the locks in a scrape.
	maxExported = 1000
	// maxLabelLen is the length in bytes of the longest name that a scrape shows.
	maxLabelLen = 512
	// minLockAge keeps short-lived locks, such as one for each order, from creating series.
	minLockAge = time.Minute
)

// A recipeScrape builds the series of the queues, topics and locks that one scraper may read.
type recipeScrape struct {
	*API
	r       *reader
	omitted ops.Gauges
}

func (a *API) recipeMetrics(r *reader) []*dto.MetricFamily {
	if r.view.HasAlarm(pb.AlarmType_CORRUPT) {
		return nil // no keys are served
	}

	s := recipeScrape{a, r, ops.NewGauges("muster_names_omitted",
		"Names that have no series, by kind: queue, topic, cursor or lock. Absent while there are none.", "kind")}
	queues, topics := a.recipes.recentNames(r)
	all := slices.Concat(s.queueSeries(queues), s.topicSeries(topics), s.lockSeries(minLockAge))
	return append(all, s.omitted.Family)
}

func (s recipeScrape) keepReadable(names []string) []string {
	return slices.DeleteFunc(names, func(name string) bool { return !s.r.readable(prefix(name + "/")) })
}

// A candidate is something that competes for a place in a scrape.
type candidate[T any] struct {
	name  string
	size  int64
	value T
}

// keepLargest returns the candidates to export, and counts the others in omitted. It drops names
// that are not UTF-8, because two of them could yield the same label.
func keepLargest[T any](all []candidate[T], omitted ops.Gauges, kind string) []candidate[T] {
	total := len(all)
	all = slices.DeleteFunc(all, func(c candidate[T]) bool {
		return len(c.name) > maxLabelLen || !utf8.ValidString(c.name)
	})
	if len(all) > maxExported {
		slices.SortFunc(all, func(a, b candidate[T]) int {
			return cmp.Or(cmp.Compare(b.size, a.size), strings.Compare(a.name, b.name))
		})
		all = all[:maxExported]
	}

	if len(all) < total {
		omitted.Add(total-len(all), kind)
	}
	return all
}

func (s recipeScrape) queueSeries(names []string) []*dto.MetricFamily {
	queues := make([]candidate[*queueEntry], 0, len(names))
	for _, name := range s.keepReadable(names) {
		e := s.countItems(s.r, name)
		if size := e.Ready + e.Claimed + e.Delayed + e.Dead; size+e.Consumers > 0 || e.Paused != nil {
			queues = append(queues, candidate[*queueEntry]{name, size, &e})
		}
	}

	items := ops.NewGauges("muster_queue_items",
		"Items in a queue, by state: ready, claimed, delayed or dead.", "queue", "state")
	consumers := ops.NewGauges("muster_queue_consumers", "Live consumers of a queue.", "queue")
	oldest := ops.NewGauges("muster_queue_oldest_seconds",
		"Longest time for which an item has been ready or claimed, without any delay. Absent if no item is. "+
			"No item counts as ready during a pause.",
		"queue", "state")
	paused := ops.NewGauges("muster_queue_paused_seconds",
		"Time since a queue was paused. Absent unless it is.", "queue")
	var unfinished []string
	for _, q := range keepLargest(queues, s.omitted, "queue") {
		e := q.value
		if e.Paused != nil {
			paused.Add(int(e.Paused.length().Seconds()), q.name)
		} else if e.Ready+e.Claimed+e.Delayed > 0 {
			unfinished = append(unfinished, q.name)
		}
		items.Add(int(e.Ready), q.name, "ready")
		items.Add(int(e.Claimed), q.name, "claimed")
		items.Add(int(e.Delayed), q.name, "delayed")
		items.Add(int(e.Dead), q.name, "dead")
		consumers.Add(int(e.Consumers), q.name)
		if e.Ready > 0 && e.Paused == nil {
			oldest.Add(int(s.claimableSeconds(s.r, e)), q.name, "ready")
		}
		if e.Claimed > 0 {
			oldest.Add(int(s.age(s.r.claimedSince(q.name)).Seconds()), q.name, "claimed")
		}
	}

	retrying := ops.NewGauges("muster_queue_retrying_seconds",
		"Time from an item's second attempt to its latest, with no gap over an hour. "+
			"Absent if no item has had two, or the queue is paused.",
		"queue")
	for name, d := range s.retries.measure(s.r, unfinished, s.age) {
		retrying.Add(int(d.Seconds()), name)
	}
	return []*dto.MetricFamily{items.Family, consumers.Family, oldest.Family, retrying.Family, paused.Family}
}

func (s recipeScrape) topicSeries(names []string) []*dto.MetricFamily {
	topics := make([]candidate[*topicEntry], 0, len(names))
	for _, name := range s.keepReadable(names) {
		e, ok := s.r.topic(name)
		if !ok {
			continue
		}
		size := e.Messages
		if len(e.Cursors) > 0 {
			// A topic whose unread messages have all expired must not be the first to be left out.
			size = max(size, e.Cursors[0].Lag)
		}
		topics = append(topics, candidate[*topicEntry]{name, size, &e})
	}

	messages := ops.NewGauges("muster_topic_messages", "Messages that a topic retains.", "topic")
	type cursor struct {
		topic, name string
		seq         int64
	}
	var cursors []candidate[cursor]
	for _, t := range keepLargest(topics, s.omitted, "topic") {
		messages.Add(int(t.value.Messages), t.name)
		for _, c := range t.value.Cursors {
			name := t.name + "/" + string(c.Name)
			cursors = append(cursors, candidate[cursor]{name, c.Lag, cursor{t.name, name[len(t.name)+1:], c.Seq}})
		}
	}

	lag := ops.NewGauges("muster_topic_cursor_lag",
		"Messages published after a cursor's position, including those that were trimmed.", "cursor", "topic")
	position := ops.NewGauges("muster_topic_cursor_position",
		"Sequence number of the last message that a cursor has passed.", "cursor", "topic")
	for _, c := range keepLargest(cursors, s.omitted, "cursor") {
		lag.Add(int(c.size), c.value.name, c.value.topic)
		position.Add(int(c.value.seq), c.value.name, c.value.topic)
	}
	return []*dto.MetricFamily{messages.Family, lag.Family, position.Family}
}

// lockSeries returns the series of the locks whose oldest key has at least the age minAge.
func (s recipeScrape) lockSeries(minAge time.Duration) []*dto.MetricFamily {
	type lock struct {
		kind    string
		age     time.Duration // 0 if the waiters are too many to read
		waiters int64
		overrun bool
	}
	var locks []candidate[lock]
	for _, name := range s.keepReadable(s.r.lockNames()) {
		line, err := explain.ReadWaitQueue(s.r.at, name, s.r.readable)
		l := lock{kind: line.Kind(), overrun: line.Overrun}
		if len(line.Places) > 0 {
			l.age = s.age(line.Places[0].CreateRevision())
		}
		if err != nil || l.age >= minAge {
			l.waiters = line.Waiters(s.r.at.Count(explain.WaitQueueKeys(name)))
			size := l.waiters
			if l.overrun {
				size++ // the runs that are skipped do not wait, but matter as much
			}
			locks = append(locks, candidate[lock]{name, size, l})
		}
	}

	held := ops.NewGauges("muster_lock_held_seconds",
		"Time since a lock's oldest holder began to wait, by kind: lock, rwlock, semaphore or election.",
		"kind", "lock")
	waiters := ops.NewGauges("muster_lock_waiters", "Clients that wait for a lock or an election.", "lock")
	job := ops.NewGauges("muster_lock_job_seconds",
		`Time since "ctl lock --min-hold" acquired a lock. Absent unless it has outlasted that minimum.`, "lock")
	for _, l := range keepLargest(locks, s.omitted, "lock") {
		waiters.Add(int(l.value.waiters), l.name)
		if l.value.overrun {
			job.Add(int(l.value.age.Seconds()), l.name)
		}
		if l.value.age > 0 {
			held.Add(int(l.value.age.Seconds()), l.value.kind, l.name)
		}
	}
	return []*dto.MetricFamily{held.Family, waiters.Family, job.Family}
}
