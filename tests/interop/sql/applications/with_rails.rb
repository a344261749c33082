# Loads a schema and fixtures with Active Record, uses the models, and then dumps the schema and loads that dump.
require "active_record"
require "active_record/fixtures"

ActiveRecord::Base.establish_connection(adapter: "postgresql", database: ENV.fetch("PGDATABASE"))
ActiveRecord::Migration.verbose = false
ActiveRecord::Schema.define(version: 1) do
  enable_extension "plpgsql"
  enable_extension "pgcrypto"
  create_table :users, comment: "people" do |t|
    t.string :name, null: false
    t.jsonb :settings, default: {}
    t.string :tags, array: true, default: []
    t.uuid :token, default: -> { "gen_random_uuid()" }
    t.bit :flags, limit: 4, default: "0101"
    t.timestamps
    t.index "lower(name)", unique: true
  end
  create_table :posts do |t|
    t.references :user, foreign_key: true
    t.decimal :score, precision: 5, scale: 2
    t.check_constraint "score >= 0", name: "positive"
  end
end

class User < ActiveRecord::Base
  has_many :posts, dependent: :destroy
  validates :name, uniqueness: { case_sensitive: false }
end

class Post < ActiveRecord::Base
  belongs_to :user
end

File.write("posts.yml", "first:\n  user: ada\n  score: 1.5\n")
File.write("users.yml", "ada:\n  name: Ada\n")
ActiveRecord::FixtureSet.create_fixtures(".", %w[posts users])
p User.new(name: "ADA").valid?, User.create!(name: "Bo").id, User.joins(:posts).group(:name).sum(:score)
User.first.with_lock { Post.upsert_all([{ id: 1, score: 2 }]) }
begin
  Post.create!(user_id: -1)
rescue ActiveRecord::InvalidForeignKey => error
  puts error.message
end
ActiveRecord::Base.connection.truncate_tables("posts", "users")
File.open("schema.rb", "w") { |file| ActiveRecord::SchemaDumper.dump(ActiveRecord::Base.connection, file) }
puts File.read("schema.rb")
load "./schema.rb"
