package agent

func etcdParts() []part { return []part{new(etcdPart), new(recipesPart)} }
