//! The second service of docs/build/services.md: a bank, whose commands span several accounts.

use ovid::prelude::*;

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Bank {
    balances: Table<String, u64>,
    total: u64,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
enum Command {
    Deposit { to: String, amount: u64 },
    Transfer { from: String, to: String, amount: u64 },
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum Query {
    Balance(String),
    Total,
}

impl StateMachine for Bank {
    type Command = Command;
    type Query = Query;
    type Reply = Result<u64, String>;

    fn apply(&mut self, command: Command, _: &mut Context<Command>) -> Self::Reply {
        let (to, amount) = match command {
            Command::Deposit { to, amount } => {
                self.total = self.total.checked_add(amount).ok_or("the amount is too large")?;
                (to, amount)
            }
            Command::Transfer { from, to, amount } => {
                let balance = self.balances.get_mut(&from).ok_or("no such account")?;
                *balance = balance.checked_sub(amount).ok_or("insufficient funds")?;
                (to, amount)
            }
        };
        let balance = self.balances.get_or_default(to);
        *balance += amount;
        Ok(*balance)
    }

    fn query(&self, query: Query) -> Self::Reply {
        match query {
            Query::Balance(account) => self.balances.get(&account).copied().ok_or("no such account".into()),
            Query::Total => Ok(self.total),
        }
    }
}

fn account(rng: &mut Rng) -> String {
    ["ann", "ben", "cleo"][rng.index(3)].to_owned()
}

ovid::service_main!(
    Simulation::<Bank>::new("bank", include_str!("../bank.json"), |rng| match rng.below(3) {
        0 => Command::Deposit { to: account(rng), amount: rng.between(1..=50) },
        _ => Command::Transfer { from: account(rng), to: account(rng), amount: rng.between(1..=100) },
    })
    .queries(|rng| if rng.below(2) == 0 { Query::Total } else { Query::Balance(account(rng)) })
    .invariant("no money is lost", |step| step.after.balances.values().sum::<u64>() == step.after.total)
);
