# frozen_string_literal: true

# Runs redis-rb with Sentinel or in cluster mode, by the protocol of reconnect.rs.
require 'redis'

def report(event, number)
  $stdout.syswrite("#{event} #{number} #{Process.clock_gettime(Process::CLOCK_MONOTONIC, :millisecond)}\n")
end

application, addresses, timeout = ARGV
stores = addresses.split(',').map { |address| %i[host port].zip(address.split(':')).to_h }
way = application == 'Ruby' ? { url: 'redis://mymaster', sentinels: stores } : { cluster: stores }
client = Redis.new(timeout: timeout.to_i, **way)
unread = []
(0..).each do |number|
  sleep(0.02)
  client.hset("#{application}:#{number}", 'field', number)
  report('added', number)
  unread << number
  until unread.empty?
    report('completed', unread.first) if client.hexists("#{application}:#{unread.first}", 'field')
    unread.shift
  end
rescue Redis::BaseError => e
  warn(e.inspect)
end
