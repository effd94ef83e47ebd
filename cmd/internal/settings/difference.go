package settings

// A Difference describes how an object would change, with one line for each right, field or record.
type Difference struct {
	Changed   bool     `json:"changed"`
	Created   bool     `json:"created"`
	Added     []string `json:"added"`
	Withdrawn []string `json:"withdrawn"`
}

// Compare returns the difference between two descriptions of an object.
func Compare(exists bool, before, after []string) Difference {
	d := Difference{Created: !exists, Added: MissingFrom(after, before), Withdrawn: MissingFrom(before, after)}
	d.Changed = d.Created || len(d.Added)+len(d.Withdrawn) > 0
	return d
}

// MissingFrom returns the items that other lacks. The result is never nil.
func MissingFrom(items, other []string) []string {
	has := make(map[string]bool, len(other))
	for _, s := range other {
		has[s] = true
	}

	missing := []string{}
	for _, s := range items {
		if !has[s] {
			missing = append(missing, s)
		}
	}
	return missing
}
