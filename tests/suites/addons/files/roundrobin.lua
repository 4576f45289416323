-- In the place of OpenResty's resty.roundrobin, which Debian lacks. Without weights.
local RoundRobin = {}

function RoundRobin:new(nodes)
  return setmetatable({ nodes = nodes }, { __index = self })
end

function RoundRobin:reinit(nodes)
  self.nodes, self.last = nodes, nil
end

function RoundRobin:find()
  self.last = next(self.nodes, self.last) or next(self.nodes)
  return self.last
end

return RoundRobin
