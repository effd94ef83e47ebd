package consulview

import (
	"iter"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/base/lazyregexp"
	"github.com/musterhq/muster/internal/registry/consulnode"
)

// topicDC returns the data centre for the topics of v, which is empty for the local one.
func (v View) topicDC() string {
	if v.remote {
		return v.DC
	}
	return ""
}

// NamesTopic returns the topic that [View.Names] reads.
func (v View) NamesTopic() catalog.Topic { return catalog.NamesTopic(v.topicDC()) }

// NodeTopic returns the topic of the node with the given name.
func (v View) NodeTopic(name string) catalog.Topic {
	return catalog.NodeTopic(v.topicDC(), consulnode.Label(name))
}

// derivedName matches what may be a node's ID, or the name that is made up for the node of an
// instance that names none.
var derivedName = lazyregexp.New(`^(?i:ip-)|^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$`)

// NodeTopics returns the topics that [View.Node] and [View.Around] read. The result can grow once
// the snapshot knows these topics.
//
// The registry has no index of IDs or made-up names, so finding them takes the whole registry. A
// real node takes precedence, because hosts in clouds often have names such as ip-10-0-0-7.
func (v View) NodeTopics(name string) []catalog.Topic {
	topics, node := []catalog.Topic{v.NodeTopic(name)}, consulnode.Label(name)
	if !derivedName.MatchString(name) || !v.Snapshot.Knows(catalog.NodeTopic("", node)) {
		return topics
	}
	if _, recorded := v.Snapshot.Host(node); recorded || HasInstances(v.Snapshot, node) {
		return topics
	}
	return append(topics, catalog.AllTopic())
}

// Names iterates over the services of a namespace that have instances or workers. It yields the tags
// of each service under the names that its instances were given.
func (v View) Names(ns string) iter.Seq2[catalog.ServiceSummary, Tags] {
	return func(yield func(catalog.ServiceSummary, Tags) bool) {
		for s := range v.Snapshot.Names(ns) {
			tags := Tags{}
			for name, given := range s.Given {
				if hasControl(name) { // as in SingleLine
					name = s.Name
				}
				tags.Add(name, nil)
				for _, tag := range given {
					tags.Add(name, []string{oneLine(tag)})
				}
			}
			if len(tags) > 0 && !yield(s, tags) {
				return
			}
		}
	}
}
