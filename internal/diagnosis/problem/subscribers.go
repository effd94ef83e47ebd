package problem

import (
	"net/url"
	"strconv"
	"time"

	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
)

// A Subscriber is a topic's cursor in which a failure is recorded.
type Subscriber struct {
	Topic, Cursor string
	Seq, Attempts int64
	Error         string
	Since         time.Time // by the subscriber's clock
}

func (e *evaluation) checkSubscribers() {
	for _, s := range e.Subscribers {
		if s.Attempts < 2 { // one failure may be transient
			continue
		}
		e.add(SubscriberFailing, Warning, url.PathEscape(s.Topic)+"/"+url.PathEscape(s.Cursor), func() Problem {
			args := termescape.ShellArgs(s.Topic, s.Cursor, strconv.FormatInt(s.Seq, 10))
			return Problem{
				Topic: []byte(s.Topic), Cursor: []byte(s.Cursor), Seq: s.Seq, Start: e.recorded(s.Since),
				Problem: phrase.New("problem.subscriber_failing",
					"cursor", quote(s.Cursor), "topic", quote(s.Topic), "seq", s.Seq),
				Cause:  phrase.New("cause.subscriber_failing", "count", s.Attempts, "reason", quote(s.Error)),
				Remedy: phrase.New("remedy.subscriber_failing", "args", args),
			}
		})
	}
}
