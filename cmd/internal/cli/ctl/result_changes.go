package ctl

// A changeLine describes the change made to an instance.
type changeLine struct {
	Instance string `json:"instance"`
	Change   string `json:"change"`
}

type changesResult struct {
	Changes []changeLine `json:"changes"`
}

func (r changesResult) simple(t *text) {
	for _, c := range r.Changes {
		t.printf("%s: %s\n", c.Instance, c.Change)
	}
}

func (r changesResult) fields(t *text) {
	for _, c := range r.Changes {
		t.printf("\"Instance\" : %q\n\"Change\" : %q\n\n", c.Instance, c.Change)
	}
}
