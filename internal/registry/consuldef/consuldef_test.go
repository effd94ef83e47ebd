package consuldef

import (
	"slices"
	"testing"
)

func TestEmptyTagsReturnToTheirPositions(t *testing.T) {
	s, ok := Decode(Service{EmptyTags: []int{0, 2, 3, 5}}.Encode())
	if got, want := s.Tags([]string{"a", "b"}), []string{"", "a", "", "", "b", ""}; !ok || !slices.Equal(got, want) {
		t.Errorf("got %q, %v, want %q", got, ok, want)
	}
}

func TestAnotherVersionIsIgnored(t *testing.T) {
	if s, ok := Decode(`{"v":2,"no_addr":true}`); ok || s.NoAddress {
		t.Errorf("got %+v, %v", s, ok)
	}
}

// Whatever is stored, an instance keeps its tags.
func FuzzConsulDetails(f *testing.F) {
	f.Add(`{"v":1,"empty_tags":[1,-1,9],"checks":{"a":{"id":"A"}}}`)
	f.Fuzz(func(t *testing.T, text string) {
		s, _ := Decode(text)
		tags := []string{"a", "b"}
		if got := slices.DeleteFunc(s.Tags(tags), func(tag string) bool { return tag == "" }); !slices.Equal(got, tags) {
			t.Errorf("got the tags %q", got)
		}
		if again, ok := Decode(s.Encode()); !ok || again.Encode() != s.Encode() {
			t.Errorf("%s became %s", s.Encode(), again.Encode())
		}
	})
}
