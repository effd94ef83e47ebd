package keysync

import (
	"fmt"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
)

// A WarningKind names an effect of a plan that the user may not expect.
type WarningKind string

// The kinds of warning.
const (
	// Siblings means that the prefix, such as /app, also matches other names, such as /apple. Count
	// is the number of their changes, and Examples holds the names.
	Siblings WarningKind = "siblings"
	// QueueItems means that Count finished queue items come back. Examples holds the queues.
	QueueItems WarningKind = "queue-items"
	// QueuePaused means that Count queues come back paused. Examples holds the queues.
	QueuePaused WarningKind = "queue-paused"
	// TopicMessages means that Count messages come back. Examples holds the topics.
	TopicMessages WarningKind = "topic-messages"
	// NumbersUnknown means that Count topics or counters may have handed out higher numbers than the
	// remaining history shows.
	NumbersUnknown WarningKind = "numbers-unknown"
	// FlagsHidden means that the caller may not read Consul's flags, so changed keys lose them.
	FlagsHidden WarningKind = "flags-hidden"
	// FlagsDropped means that Count keys lose their flags, because they move out of Consul's view.
	FlagsDropped WarningKind = "flags-dropped"
	// UnknownFields means that service policies gain Count fields that this release ignores.
	UnknownFields WarningKind = "unknown-fields"
	// DoubleSlash means that Count keys get two slashes in a row, because they move into a folder
	// from a prefix that does not end in a slash. Examples holds the new keys.
	DoubleSlash WarningKind = "double-slash"
	// Unguarded means that Count values are too large for a conditional write.
	Unguarded WarningKind = "unguarded"
	// HistoryUnknown means that Count keys come back although they may have been created and deleted
	// again after the span that is undone.
	HistoryUnknown WarningKind = "history-unknown"
	// V2Hidden means that Count keys become unreadable in the v2 API, because a directory has the
	// same path. Either the key or the directory's content is left alone by the plan.
	V2Hidden WarningKind = "v2-hidden"
)

// A Warning describes an effect of a plan that the user may not expect.
type Warning struct {
	Kind     WarningKind `json:"kind"`
	Count    int         `json:"count"`
	Examples []string    `json:"examples,omitempty"` // escaped for display
}

func (w *Warning) add(example string) {
	w.Count, w.Examples = w.Count+1, addExample(w.Examples, example)
}

func (w Warning) String() string {
	examples := strings.Join(w.Examples, ", ")
	switch w.Kind {
	case Siblings:
		return fmt.Sprintf("the prefix does not end in a slash, so it also matches %s (%s); add a slash to select one folder", examples, Keys(w.Count))
	case QueueItems:
		return fmt.Sprintf("this restores queue items (%d in %s); items that were already claimed or finished will be delivered again", w.Count, examples)
	case QueuePaused:
		return fmt.Sprintf("this restores the pause of %s (%s) with the items; only 'queue resume' ends it",
			phrase.Count(w.Count, "queue"), examples)
	case TopicMessages:
		return fmt.Sprintf("this restores messages (%d in %s); subscribers that already received them will receive them again", w.Count, examples)
	case NumbersUnknown:
		return fmt.Sprintf("the history is compacted, so if %s reached a higher number before a deletion, numbers will repeat (%s)",
			Keys(w.Count), examples)
	case FlagsHidden:
		return "this user may not read " + flagsPrefix + ", so any Consul flags of these keys are not preserved"
	case FlagsDropped:
		return fmt.Sprintf("Consul's API cannot see keys that begin with a slash, so the flags of %s are dropped", Keys(w.Count))
	case UnknownFields:
		return fmt.Sprintf("service policies have fields that this release ignores (%s); check their spelling",
			examples)
	case DoubleSlash:
		return fmt.Sprintf("the file's prefix does not end in a slash but the new one does, which doubles a slash in %s (%s); drop the new prefix's slash",
			Keys(w.Count), examples)
	case Unguarded:
		return fmt.Sprintf("a conditional write of %s would exceed the request size limit (%s); such a key is checked before and after it is written instead",
			Keys(w.Count), examples)
	case HistoryUnknown:
		return fmt.Sprintf("the cluster lacks the history since the end of the span, so it cannot tell whether a client created and deleted %s again later (%s)",
			Keys(w.Count), examples)
	case V2Hidden:
		return fmt.Sprintf("v2 clients will see a directory in place of %s (%s), until the keys below that path are gone", Keys(w.Count), examples)
	}
	return string(w.Kind)
}

// Keys formats a number of keys.
func Keys(n int) string { return phrase.Count(n, "key") }

// Explain describes why the keys are left out.
func (r Reason) Explain() string {
	switch r {
	case LeasedThen:
		return "leased at that time"
	case LeasedNow:
		return "leased now"
	case ChangedLater:
		return "changed again later"
	case AfterPreview:
		return "changed after the preview"
	case System:
		return "Muster's own, under " + SystemPrefix
	case ConsulLock:
		return "Consul sessions and locks, which belong to running programs"
	case InUse:
		return "current state of a queue, topic or other recipe, or of a host, link or backup"
	case Expired:
		return "expired or trimmed since"
	case NumberTaken:
		return "messages whose sequence numbers newer ones have taken; 'get --at' reads them"
	case Partial:
		return "incomplete without other keys of their queue or topic"
	case FlagsKey:
		return "Consul flags, which are copied with their own key"
	}
	return string(r)
}

// Display returns a key in a short form that is safe to print.
func Display(key string) string {
	const maxLen = 300
	if len(key) > maxLen {
		return termescape.Text(key[:maxLen]) + "..."
	}
	return termescape.Text(key)
}

func addExample(examples []string, key string) []string {
	const maxExamples = 3
	if len(examples) == maxExamples {
		return examples
	}
	if key = Display(key); slices.Contains(examples, key) {
		return examples
	}
	return append(examples, key)
}

// warn adds the warnings that follow from the plan's changes.
func (p *Plan) warn(flagsHidden bool) {
	siblings, items, hidden := Warning{Kind: Siblings}, Warning{Kind: QueueItems}, Warning{Kind: FlagsHidden}
	messages, files, seen := Warning{Kind: TopicMessages}, Warning{Kind: V2Hidden}, map[string]bool{}
	pauses := Warning{Kind: QueuePaused}
	for _, c := range p.Changes {
		if c.hides != "" && !seen[c.hides] {
			seen[c.hides] = true
			files.add(c.hides)
		}
		if name, ok := siblingOf(p.Prefix, c.Key); ok {
			siblings.add(name)
		}
		if it, ok := parseItemKey(c.Key); ok && it.isState {
			items.add(strings.TrimSuffix(it.queue, "/"))
		}
		if queue, ok := pausedQueue(c.Key); ok {
			pauses.add(strings.TrimSuffix(queue, "/"))
		}
		if topic, _, ok := parseMessageKey(c.Key); ok {
			messages.add(strings.TrimSuffix(topic, "/"))
		}
		if flagsHidden && c.Action != Delete {
			hidden.Count++
		}
	}
	for _, w := range []Warning{siblings, items, pauses, messages, hidden, files} {
		if w.Count > 0 {
			p.Warnings = append(p.Warnings, w)
		}
	}
}

// A v2Path is a key that a plan writes, or that it leaves although the wanted state lacks it.
type v2Path struct {
	key    string
	change int // index in the plan's changes, or -1 if the key is left
	v2     bool
}

// v2Paths finds the files that a directory hides because a plan mixes two states. It holds the keys
// that are prefixes of the latest one.
type v2Paths []v2Path

// add must be called in key order.
func (s *v2Paths) add(p *Plan, next v2Path) {
	*s = slices.DeleteFunc(*s, func(file v2Path) bool { return !strings.HasPrefix(next.key, file.key) })
	for _, file := range *s {
		if next.key[len(file.key)] == '/' && (file.v2 || next.v2) && (file.change < 0) != (next.change < 0) {
			p.Changes[max(file.change, next.change)].hides = file.key
		}
	}
	if strings.HasPrefix(next.key, "/") && !strings.HasSuffix(next.key, "/") {
		*s = append(*s, next)
	}
}
