# frozen_string_literal: true

# Runs queued, scheduled and failing jobs through a Sidekiq worker: ruby sidekiq_jobs.rb STORE STORE
# This process uses the first store. The worker loads this file too, and uses the second.

require 'English'
require 'sidekiq'
require 'sidekiq/api'
require 'timeout'

JOBS = 100
TIMEOUT_S = 60

Redis.silence_deprecations = true
Sidekiq.redis = { url: "redis://#{ENV.fetch('WORKER_STORE') { ARGV.fetch(0) }}", timeout: TIMEOUT_S }
Sidekiq.options[:poll_interval_average] = 0.1

# Appends its number to a list, so that a lost or repeated job shows.
class RecordedJob
  include Sidekiq::Worker

  def perform(number)
    Sidekiq.redis { |redis| redis.rpush('finished', number) }
  end
end

# Fails, is retried once, and so ends in the dead set.
class FailingJob
  include Sidekiq::Worker
  sidekiq_options retry: 1

  def perform
    Sidekiq.redis { |redis| redis.incr('failures') }
    raise 'this job always fails'
  end
end

def await(condition)
  Timeout.timeout(TIMEOUT_S, nil, "timed out waiting for #{condition}") { sleep 0.05 until yield }
end

def assert_equal(expected, found)
  raise "expected #{expected.inspect}, found #{found.inspect}" unless expected == found
end

def finished
  Sidekiq.redis { |redis| redis.lrange('finished', 0, -1) }.map(&:to_i).sort
end

return if Sidekiq.server?

(1...JOBS).each { |number| RecordedJob.perform_async(number) }
RecordedJob.perform_in(1, JOBS)
failing = FailingJob.perform_async
assert_equal [JOBS, 1], [Sidekiq::Queue.new.size, Sidekiq::ScheduledSet.new.size]

worker = spawn({ 'WORKER_STORE' => ARGV.fetch(1) }, 'sidekiq', '--require', File.expand_path(__FILE__))
begin
  await('the worker') { Sidekiq::ProcessSet.new.size == 1 }
  await('all jobs') { finished.size >= JOBS }
  await('the dead job') do
    # Skips Sidekiq's delay of at least 15 s.
    Sidekiq::RetrySet.new.each(&:add_to_queue)
    Sidekiq::DeadSet.new.find_job(failing)
  end
ensure
  Process.kill('TERM', worker)
  Process.wait(worker)
end
assert_equal 0, $CHILD_STATUS.exitstatus
assert_equal [*1..JOBS], finished
assert_equal('2', Sidekiq.redis { |redis| redis.get('failures') })
