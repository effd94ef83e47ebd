package hold

import "context"

// A Drain is a key whose value can take a candidate of an election out of traffic.
type Drain struct {
	Key string
	// Watch reports whether the key drains the candidate, at first and after each change. It returns
	// when ctx ends.
	Watch func(ctx context.Context, report func(drained bool))
}

// FollowerKey is the key under which the context of a leadership in election.Run holds a
// func([]Drain). That function makes Run follow the drains.
type FollowerKey struct{}

// FollowDrains makes the election.Run that a leadership comes from follow the given drains, until a
// later leadership names others. It does nothing for the context of any other leadership.
func FollowDrains(leadership context.Context, drains []Drain) {
	if follow, ok := leadership.Value(FollowerKey{}).(func([]Drain)); ok {
		follow(drains)
	}
}
