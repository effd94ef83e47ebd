#: background muster server
#: before user add
eventually muster ctl endpoint health
