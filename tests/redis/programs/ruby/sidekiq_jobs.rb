# Sidekiq: jobs, a scheduled job, a retry, the dead set and the list of processes.
gem "sidekiq", "6.4.1"
require "sidekiq"
require "sidekiq/api"

Sidekiq.configure_client { |config| config.redis = { url: ENV.fetch("KV_URL") } }
Sidekiq.configure_server do |config|
  config.redis = { url: ENV.fetch("KV_URL") }
  config.options[:poll_interval_average] = 0.5
  config.logger.level = Logger::ERROR
end

class Square
  include Sidekiq::Job

  def perform(number)
    Sidekiq.redis { |redis| redis.rpush("sidekiq-squares", number**2) }
  end
end

class Flaky
  include Sidekiq::Job
  sidekiq_retry_in { 1 }

  def perform(key)
    raise "not yet" if Sidekiq.redis { |redis| redis.incr(key) } == 1
  end
end

return if Sidekiq.server?

def expect(expected)
  600.times { yield == expected ? return : sleep(0.1) }
  raise "expected #{expected.inspect}, got #{yield.inspect}"
end

def squares = Sidekiq.redis { |redis| redis.lrange("sidekiq-squares", 0, -1) }.map(&:to_i).sort

ENV.fetch("KV_OTHER_URLS").split.each do |url|
  spawn({ "KV_URL" => url }, "sidekiq", "--require", File.expand_path(__FILE__), "--concurrency", "2", in: File::NULL)
end
expect(2) { Sidekiq::ProcessSet.new.size }

20.times { |number| Square.perform_async(number) }
expect((0...20).map { |number| number**2 }) { squares }

scheduled = Square.perform_in(2, 20)
raise "not scheduled" unless Sidekiq::ScheduledSet.new.find_job(scheduled)
Flaky.perform_async("sidekiq-retried")
dead = Flaky.set(retry: 0).perform_async("sidekiq-dead")
expect(400) { squares.last }
expect("2") { Sidekiq.redis { |redis| redis.get("sidekiq-retried") } }
expect([[dead, "not yet"]]) { Sidekiq::DeadSet.new.map { |job| [job.jid, job["error_message"]] } }

puts "kill the leader"
$stdout.flush
$stdin.gets
Square.perform_async(21)
expect((0..21).map { |number| number**2 }) { squares }
expect([0, 0, 0]) { Sidekiq::Stats.new.then { |stats| [stats.enqueued, stats.scheduled_size, stats.retry_size] } }
