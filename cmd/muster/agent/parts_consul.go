package agent

func consulParts() []part { return []part{new(consulPart), new(templatePart)} }
