package fleet

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/internal/protocol/follow"
	"github.com/musterhq/muster/internal/protocol/musterpb"
	"github.com/musterhq/muster/internal/registry"
)

// A wireView follows the services that a wire host uses. It is safe for concurrent use.
type wireView struct {
	host *hostState

	mu        sync.Mutex
	topics    map[string]*wireTopic // by name, which differs for all that a host follows
	conn      *wireConn
	stream    uint32
	watchdog  *time.Timer
	confirmed time.Time // when the member last said that the stream is current
	live      bool      // the stream has answered all topics, and been confirmed
}

type wireTopic struct {
	follow.Subscription
	answered bool    // on the present stream
	ports    []int32 // of a service's instances, by slot; 0 for one that gets no traffic
}

// portIn returns the port in an instance's record. Decoding the record would cost more than
// receiving it.
func portIn(record []byte) int {
	_, rest, _ := bytes.Cut(record, []byte(`"port":`))
	port, _ := strconv.Atoi(string(rest[:len(rest)-len(bytes.TrimLeft(rest, "0123456789"))])) // 0 if there is none
	return port
}

func requestMessage(r follow.Request) *wrapperspb.BytesValue { return wrapperspb.Bytes(r.Encode()[0]) }

// follow opens a stream on c, in place of any earlier one.
func (v *wireView) follow(c *wireConn, ended func(error)) (id uint32) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.add(follow.Topic{Kind: follow.BaseTopic})
	v.add(follow.Topic{Kind: follow.NodeTopic, Name: hostName(v.host.spec.Host)})
	var r follow.Request
	for _, t := range v.topics {
		t.answered, r.Subscribe = false, append(r.Subscribe, t.Subscription)
	}
	v.conn, v.live, v.confirmed = c, false, time.Time{}
	var frame []byte
	watchdog := time.AfterFunc(clientinfo.MaxWait, func() { ended(nil) })
	end := func(err error) {
		watchdog.Stop()
		ended(err)
	}
	if v.watchdog != nil {
		v.watchdog.Stop()
	}
	v.watchdog = watchdog
	v.stream = c.open(musterpb.Registry_Follow_FullMethodName, requireLeader, requestMessage(r), false, &wireStream{end: end, receive: func(b []byte) error {
		watchdog.Reset(clientinfo.MaxWait)
		var m wrapperspb.BytesValue
		if err := proto.Unmarshal(b, &m); err != nil || len(m.GetValue()) == 0 {
			return errors.Join(errors.New("a malformed piece of a frame"), err)
		}
		frame = append(frame, m.GetValue()[1:]...)
		if m.GetValue()[0] == follow.Continued {
			return nil
		}
		f, err := follow.DecodeFrame(frame)
		frame = nil
		return errors.Join(err, v.apply(c, &f))
	}})
	return v.stream
}

// noteEnd records that the host has no stream.
func (v *wireView) noteEnd() {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.watchdog.Stop()
	v.conn, v.confirmed = nil, time.Time{}
}

// add adds a topic, and reports whether it is new.
func (v *wireView) add(t follow.Topic) bool {
	_, known := v.topics[t.Name]
	if !known {
		v.topics[t.Name] = &wireTopic{Topic: t}
	}
	return !known
}

// require subscribes to the services that the host uses, and fails until all are answered.
func (v *wireView) require() error {
	v.mu.Lock()
	defer v.mu.Unlock()
	var r follow.Request
	for _, s := range v.host.spec.Used {
		if t := (follow.Topic{Kind: follow.ServiceTopic, NS: registry.DefaultNamespace, Name: s.String()}); v.add(t) {
			r.Subscribe = append(r.Subscribe, follow.Subscription{Topic: t})
		}
	}
	if len(r.Subscribe) > 0 && v.conn != nil {
		v.conn.send(v.stream, requestMessage(r))
	}
	if !v.isCurrent() {
		return errors.New("the member has not answered all subscriptions")
	}
	return nil
}

func (v *wireView) isCurrent() bool {
	for _, t := range v.topics {
		if !t.answered {
			return false
		}
	}
	return time.Since(v.confirmed) < follow.Silence
}

func (v *wireView) apply(c *wireConn, f *follow.Frame) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	if c != v.conn {
		return nil
	}
	now := time.Now()
	for i := range f.Updates {
		u := &f.Updates[i]
		t := v.topics[u.Topic.Name]
		if t == nil || u.Mode == follow.Denied {
			return fmt.Errorf("an update of %v: %s", u.Topic, u.Reason)
		}
		t.answered, t.Digest = true, u.Digest
		if u.Topic.Kind != follow.ServiceTopic {
			continue
		}
		t.update(u)
		if v.live {
			v.publish(t, now)
		}
	}
	if f.Current {
		v.confirmed = now.Add(-f.Age)
	}
	// Like an agent, the host uses a new stream's updates only once they are complete.
	if !v.live && v.isCurrent() {
		v.live = true
		for _, t := range v.topics {
			if t.Topic.Kind == follow.ServiceTopic {
				v.publish(t, now)
			}
		}
	}
	if f.Ack != 0 {
		c.send(v.stream, requestMessage(follow.Request{Ack: f.Ack}))
	}
	return nil
}

// publish tells the tracker what the host now answers for a service.
func (v *wireView) publish(t *wireTopic, now time.Time) {
	if tracker := v.host.tracker.Load(); tracker != nil {
		s, _ := parseService(t.Topic.Name)
		tracker.count(s, t.serving())
		tracker.observe(s, now, t.version)
	}
}

func (t *wireTopic) update(u *follow.Update) {
	set := func(id string, port int) {
		slot, _ := strconv.Atoi(id[strings.LastIndexByte(id, '-')+1:]) // see instance.id
		if slot >= len(t.ports) {
			t.ports = slices.Grow(t.ports, max(slot+1, serviceSize))[:slot+1]
		}
		t.ports[slot] = int32(port)
	}
	if u.Mode == follow.Complete {
		t.ports = nil
	}
	for _, key := range u.Removed {
		set(key.ID, 0)
	}
	for i := range u.Records {
		if r := &u.Records[i]; r.Serving && !r.Suspect {
			set(r.ID, portIn(r.Value))
		} else if r.Kind == follow.Instance {
			set(r.ID, 0)
		}
	}
}

func (t *wireTopic) serving() (n int) {
	for _, port := range t.ports {
		if port != 0 {
			n++
		}
	}
	return n
}

// version returns the version of an instance, or -1 if it gets no traffic.
func (t *wireTopic) version(i instance) int {
	if i.Slot >= len(t.ports) || t.ports[i.Slot] == 0 {
		return -1
	}
	_, version := splitPort(int(t.ports[i.Slot]))
	return version
}

func (v *wireView) matches(want map[service]digest) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.isCurrent() && !slices.ContainsFunc(v.host.spec.Used, func(s service) bool {
		var got digest
		for _, port := range v.topics[s.String()].ports {
			if port != 0 {
				got.add(int(port))
			}
		}
		return got != want[s]
	})
}
